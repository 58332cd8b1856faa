package peers

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/env"
)

const (
	// directTimeout bounds the direct connection if there is a proxy.
	directTimeout = 2 * time.Second
	// connectTimeout bounds a TCP handshake. It allows a long queue, and keeps the kernel's pauses between attempts
	// short.
	connectTimeout = 15 * time.Second
	// proxyPreferred is for how long the proxy is tried first after a direct connection failed.
	proxyPreferred = 5 * time.Minute
)

// dialer connects to other agents: directly, or else through the proxy of the environment. That proxy is mostly meant
// for registries or the internet, and may refuse agents, but it can be the only route. It is safe for concurrent use.
type dialer struct {
	// proxy returns the proxy for a request. It may be nil.
	proxy func(*http.Request) (*url.URL, error)
	dial  func(ctx context.Context, network, addr string) (net.Conn, error)
	// Wrap, if it is set before the first connection, replaces each connection to an address.
	Wrap func(addr string, c net.Conn) net.Conn

	mu     sync.Mutex
	routes map[string]route // by address, as it was reached last
}

// route is how an address was reached.
type route struct {
	Proxy        string    // through which the connection goes; empty if it is direct
	directFailed time.Time // when a direct connection failed; zero if none did
}

func newDialer(e *env.Env) *dialer {
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := e.DialWithin(connectTimeout)(ctx, network, addr)
		if tcp, ok := conn.(*net.TCPConn); ok {
			_ = tcp.SetKeepAlive(false) // gRPC notices dead peers itself, and probes cost bytes on metered links
		}
		return conn, err
	}
	return &dialer{proxy: e.OrReal().Proxy, dial: dial, routes: map[string]route{}}
}

// connect connects to the fabric address of an agent.
func (d *dialer) connect(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := d.reach(ctx, addr)
	if err != nil || d.Wrap == nil {
		return conn, err
	}
	return d.Wrap(addr, conn), nil
}

// reach chooses the route to an address. The proxy gets the host name, since only the proxy may be able to resolve it.
func (d *dialer) reach(ctx context.Context, addr string) (net.Conn, error) {
	if d.proxy == nil {
		return d.dial(ctx, "tcp", addr)
	}
	proxy, err := d.proxy(&http.Request{URL: &url.URL{Scheme: "https", Host: addr}})
	if err != nil {
		return nil, fmt.Errorf("reading the proxy of the environment: %w", err)
	}
	if proxy == nil {
		return d.dial(ctx, "tcp", addr)
	}
	direct := func() (net.Conn, error) {
		dctx, cancel := context.WithTimeout(ctx, directTimeout)
		defer cancel()
		conn, err := d.dial(dctx, "tcp", addr)
		if err != nil {
			return nil, err
		}
		d.remember(addr, route{})
		return &unprovedConn{Conn: conn, silent: func() { d.remember(addr, route{directFailed: time.Now()}) }}, nil
	}
	throughProxy := func(directFailed time.Time) (net.Conn, error) {
		conn, err := d.tunnel(ctx, proxy, addr)
		if err != nil {
			return nil, fmt.Errorf("through the proxy %s of the environment: %w", proxyName(proxy), err)
		}
		d.remember(addr, route{proxyName(proxy), directFailed})
		return conn, nil
	}
	if failed := d.LastRoute(addr).directFailed; !failed.IsZero() && time.Since(failed) < proxyPreferred {
		conn, err := throughProxy(failed)
		if err == nil || ctx.Err() != nil {
			return conn, err
		}
		return direct()
	}
	conn, err := direct()
	if err == nil || ctx.Err() != nil {
		return conn, err
	}
	conn, perr := throughProxy(time.Now())
	if perr != nil {
		return nil, fmt.Errorf("%w; nor %w", err, perr)
	}
	return conn, nil
}

// remember records how an address was reached.
func (d *dialer) remember(addr string, r route) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.routes) >= maxPeers {
		clear(d.routes)
	}
	d.routes[addr] = r
}

// LastRoute returns how an address was reached last.
func (d *dialer) LastRoute(addr string) route {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.routes[addr]
}

// proxyName returns the address of a proxy without its account.
func proxyName(proxy *url.URL) string { return proxy.Scheme + "://" + proxy.Host }

// tunnel asks a proxy for a connection to an address.
func (d *dialer) tunnel(ctx context.Context, proxy *url.URL, addr string) (_ net.Conn, err error) {
	port := map[string]string{"http": "80", "https": "443"}[proxy.Scheme]
	if port == "" {
		return nil, errors.New("links of the tree can use proxies of http:// and https:// only")
	}
	if proxy.Port() != "" {
		port = proxy.Port()
	}
	conn, err := d.dial(ctx, "tcp", net.JoinHostPort(proxy.Hostname(), port))
	if err != nil {
		return nil, err
	}
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer func() {
		if !stop() && err == nil {
			err = context.Cause(ctx)
		}
		if err != nil {
			conn.Close()
		}
	}()
	if proxy.Scheme == "https" {
		conn = tls.Client(conn, &tls.Config{ServerName: proxy.Hostname(), MinVersion: tls.VersionTLS12})
	}
	req := &http.Request{Method: http.MethodConnect, URL: &url.URL{Opaque: addr}, Host: addr, Header: http.Header{}}
	if u := proxy.User; u != nil {
		password, _ := u.Password()
		req.Header.Set("Proxy-Authorization",
			"Basic "+base64.StdEncoding.EncodeToString([]byte(u.Username()+":"+password)))
	}
	if err := req.Write(conn); err != nil {
		return nil, err
	}
	r := bufio.NewReader(conn)
	resp, err := http.ReadResponse(r, req)
	if err != nil {
		return nil, err
	}
	resp.Body.Close()
	switch {
	case resp.StatusCode != http.StatusOK:
		return nil, fmt.Errorf("it refuses with %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	case r.Buffered() > 0:
		return nil, errors.New("it sends more than its answer")
	}
	return conn, nil
}

// unprovedConn is a direct connection if there is a proxy. Some firewalls accept connections and then cut them:
// silent is called if the connection ends before a byte has arrived.
type unprovedConn struct {
	net.Conn
	silent func()
	proved bool
}

// Read implements net.Conn.
func (c *unprovedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	switch {
	case c.proved:
	case n > 0:
		c.proved = true
	case err != nil && !errors.Is(err, net.ErrClosed):
		c.proved = true
		c.silent()
	}
	return n, err
}
