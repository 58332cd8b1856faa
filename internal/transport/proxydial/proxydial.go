// Package proxydial connects to agents: directly, or else through the HTTP proxy of the environment.
package proxydial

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
)

const (
	// directTimeout bounds the direct connection if there is a proxy.
	directTimeout = 2 * time.Second
	// maxRoutes bounds the addresses that are remembered.
	maxRoutes = 256
	// preferProxyFor is for how long the proxy is tried first after a direct connection failed.
	preferProxyFor = 5 * time.Minute
)

// ErrProxy is a part of the error of a connection through the proxy.
var ErrProxy = errors.New("through the proxy")

// Dialer connects to agents: directly, or else through the proxy of the environment. That proxy is mostly meant
// for registries or the internet, and may refuse agents, but it can be the only route. It is safe for concurrent use.
type Dialer struct {
	// proxy returns the proxy for a request. It may be nil.
	proxy func(*http.Request) (*url.URL, error)
	dial  func(ctx context.Context, network, addr string) (net.Conn, error)
	// Wrap, if it is set before the first connection, replaces each connection to an address.
	Wrap func(addr string, c net.Conn) net.Conn
	// Now is the time at which the certificate of a proxy is checked; nil: that of the machine.
	Now func() time.Time

	mu     sync.Mutex
	routes map[string]Route // by address, as it was reached last
}

// Route is how an address was reached.
type Route struct {
	Proxy          string    // through which the connection goes; empty if it is direct
	directFailedAt time.Time // when a direct connection failed; zero if none did
}

// Cut reports whether the last connection was direct, and ended before a byte had arrived. The next one uses the proxy.
func (r Route) Cut() bool { return r.Proxy == "" && !r.directFailedAt.IsZero() }

// New returns a dialer. proxy is like that of an http.Transport, and may be nil.
func New(
	proxy func(*http.Request) (*url.URL, error), dial func(ctx context.Context, network, addr string) (net.Conn, error),
) *Dialer {
	return &Dialer{proxy: proxy, dial: dial, routes: map[string]Route{}}
}

// Connect connects to the fabric address of an agent.
func (d *Dialer) Connect(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := d.dialByBestRoute(ctx, addr)
	if err != nil || d.Wrap == nil {
		return conn, err
	}
	return d.Wrap(addr, conn), nil
}

// dialByBestRoute chooses the route to an address. The proxy gets the host name, since only the proxy may be able to resolve it.
func (d *Dialer) dialByBestRoute(ctx context.Context, addr string) (net.Conn, error) {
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
	dialDirect := func() (net.Conn, error) {
		dialCtx, cancel := context.WithTimeout(ctx, directTimeout)
		defer cancel()
		conn, err := d.dial(dialCtx, "tcp", addr)
		if err != nil {
			return nil, err
		}
		d.remember(addr, Route{})
		return &unverifiedConn{Conn: conn, onCut: func() { d.remember(addr, Route{directFailedAt: time.Now()}) }}, nil
	}
	dialProxy := func(directFailed time.Time) (net.Conn, error) {
		conn, err := d.tunnel(ctx, proxy, addr)
		if err != nil {
			return nil, fmt.Errorf("%w %s of the environment: %w", ErrProxy, proxyName(proxy), err)
		}
		d.remember(addr, Route{proxyName(proxy), directFailed})
		return conn, nil
	}
	if failed := d.LastRoute(addr).directFailedAt; !failed.IsZero() && time.Since(failed) < preferProxyFor {
		conn, err := dialProxy(failed)
		if err == nil || ctx.Err() != nil {
			return conn, err
		}
		return dialDirect()
	}
	conn, err := dialDirect()
	if err == nil || ctx.Err() != nil {
		return conn, err
	}
	conn, proxyErr := dialProxy(time.Now())
	if proxyErr != nil {
		return nil, fmt.Errorf("%w; nor %w", err, proxyErr)
	}
	return conn, nil
}

// remember records how an address was reached.
func (d *Dialer) remember(addr string, r Route) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.routes) >= maxRoutes {
		clear(d.routes)
	}
	d.routes[addr] = r
}

// LastRoute returns how an address was reached last.
func (d *Dialer) LastRoute(addr string) Route {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.routes[addr]
}

// proxyName returns the address of a proxy without its account.
func proxyName(proxy *url.URL) string { return proxy.Scheme + "://" + proxy.Host }

// tunnel asks a proxy for a connection to an address.
func (d *Dialer) tunnel(ctx context.Context, proxy *url.URL, addr string) (_ net.Conn, err error) {
	port := map[string]string{"http": "80", "https": "443"}[proxy.Scheme]
	if port == "" {
		return nil, errors.New("only proxies of http:// and https:// can be used")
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
		conn = tls.Client(conn, &tls.Config{ServerName: proxy.Hostname(), MinVersion: tls.VersionTLS12, Time: d.Now})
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
	reader := bufio.NewReader(conn)
	resp, err := http.ReadResponse(reader, req)
	if err != nil {
		return nil, err
	}
	resp.Body.Close()
	switch {
	case resp.StatusCode != http.StatusOK:
		return nil, fmt.Errorf("it refuses with %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	case reader.Buffered() > 0:
		return nil, errors.New("it sends more than its answer")
	}
	return conn, nil
}

// unverifiedConn is a direct connection if there is a proxy. Some firewalls accept connections and then cut them:
// silent is called if the connection ends before a byte has arrived.
type unverifiedConn struct {
	net.Conn
	onCut   func()
	decided bool
}

// Read implements net.Conn.
func (c *unverifiedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	switch {
	case c.decided:
	case n > 0:
		c.decided = true
	case err != nil && !errors.Is(err, net.ErrClosed):
		c.decided = true
		c.onCut()
	}
	return n, err
}
