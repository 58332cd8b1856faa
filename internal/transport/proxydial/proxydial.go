// Package proxydial connects to agents directly if that is possible, and otherwise through the HTTP proxy that
// the environment configures.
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
	// directTimeout is the timeout for a direct connection if a proxy is available as an alternative.
	directTimeout = 2 * time.Second
	// maxRoutes is the maximum number of addresses whose routes a Dialer remembers.
	maxRoutes = 256
	// preferProxyFor is how long the proxy is tried first after a direct connection has failed.
	preferProxyFor = 5 * time.Minute
)

// ErrProxy is wrapped by the error of a failed connection through the proxy.
var ErrProxy = errors.New("through the proxy")

// Dialer connects to agents. It prefers a direct connection, because the proxy of the environment is usually
// meant for registries or the internet, and may refuse connections to agents. But the proxy can be the only
// route, so it is the second choice. A Dialer is safe for concurrent use.
type Dialer struct {
	// proxy returns the proxy for a request. It may be nil.
	proxy func(*http.Request) (*url.URL, error)
	dial  func(ctx context.Context, network, addr string) (net.Conn, error)

	// Wrap, if it is not nil, wraps each new connection before Connect returns it. Set it before the first
	// connection.
	Wrap func(addr string, c net.Conn) net.Conn
	// Now returns the time at which the certificate of a proxy must be valid. If it is nil, the machine's
	// clock is used.
	Now func() time.Time

	mu     sync.Mutex
	routes map[string]Route // the last route to each address
}

// Route describes how an address was reached.
type Route struct {
	// Proxy is the address of the proxy. It is empty for a direct connection.
	Proxy string
	// directFailedAt is when a direct connection has failed. It is zero if none has.
	directFailedAt time.Time
}

// WasCut reports whether the last connection was direct, and ended before any data had arrived. The next
// connection then tries the proxy first.
func (r Route) WasCut() bool { return r.Proxy == "" && !r.directFailedAt.IsZero() }

// New returns a Dialer that opens its TCP connections with dial. proxy is like http.Transport.Proxy, and may
// be nil.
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

// dialByBestRoute connects to an address directly or through the proxy, and tries the other route if the first
// one fails. The proxy gets the unresolved host name, since only the proxy may be able to resolve it.
func (d *Dialer) dialByBestRoute(ctx context.Context, addr string) (net.Conn, error) {
	if d.proxy == nil {
		// There is no proxy to fall back to, so the route is not remembered.
		return d.dial(ctx, "tcp", addr)
	}
	proxy, err := d.proxy(&http.Request{URL: &url.URL{Scheme: "https", Host: addr}})
	if err != nil {
		return nil, fmt.Errorf("reading the proxy of the environment: %w", err)
	}
	if proxy == nil {
		return d.dial(ctx, "tcp", addr)
	}

	// After a recent failure of the direct route, try the proxy first.
	failedAt := d.LastRoute(addr).directFailedAt
	if !failedAt.IsZero() && time.Since(failedAt) < preferProxyFor {
		// Keep the old time, so that the direct route gets its next try when preferProxyFor has passed.
		conn, err := d.dialThroughProxy(ctx, proxy, addr, failedAt)
		if err == nil || ctx.Err() != nil {
			return conn, err
		}
		return d.dialDirect(ctx, addr)
	}

	conn, directErr := d.dialDirect(ctx, addr)
	if directErr == nil || ctx.Err() != nil {
		return conn, directErr
	}
	conn, proxyErr := d.dialThroughProxy(ctx, proxy, addr, time.Now())
	if proxyErr != nil {
		return nil, fmt.Errorf("%w; nor %w", directErr, proxyErr)
	}
	return conn, nil
}

// dialDirect connects to an address without the proxy, and remembers that route if it succeeds.
func (d *Dialer) dialDirect(ctx context.Context, addr string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, directTimeout)
	defer cancel()
	conn, err := d.dial(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}

	d.remember(addr, Route{})
	onCut := func() { d.remember(addr, Route{directFailedAt: time.Now()}) }
	return &unverifiedConn{Conn: conn, onCut: onCut}, nil
}

// dialThroughProxy connects to an address through the proxy, and remembers that route if it succeeds.
func (d *Dialer) dialThroughProxy(
	ctx context.Context, proxy *url.URL, addr string, directFailedAt time.Time,
) (net.Conn, error) {
	conn, err := d.tunnel(ctx, proxy, addr)
	if err != nil {
		return nil, fmt.Errorf("%w %s of the environment: %w", ErrProxy, proxyName(proxy), err)
	}
	d.remember(addr, Route{Proxy: proxyName(proxy), directFailedAt: directFailedAt})
	return conn, nil
}

// remember records how an address was reached. If the table of routes is full, it forgets all other routes.
func (d *Dialer) remember(addr string, r Route) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if len(d.routes) >= maxRoutes {
		clear(d.routes)
	}
	d.routes[addr] = r
}

// LastRoute returns how an address was last reached. It returns the zero Route for an unknown address.
func (d *Dialer) LastRoute(addr string) Route {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.routes[addr]
}

// proxyName returns the address of a proxy without its user name and password.
func proxyName(proxy *url.URL) string { return proxy.Scheme + "://" + proxy.Host }

// defaultPorts has the default port of each scheme that a proxy may have.
var defaultPorts = map[string]string{"http": "80", "https": "443"}

// tunnel connects to an address through a proxy, with an HTTP CONNECT request.
func (d *Dialer) tunnel(ctx context.Context, proxy *url.URL, addr string) (_ net.Conn, err error) {
	port, isSupported := defaultPorts[proxy.Scheme]
	if !isSupported {
		return nil, errors.New("only proxies of http:// and https:// can be used")
	}
	if proxy.Port() != "" {
		port = proxy.Port()
	}

	conn, err := d.dial(ctx, "tcp", net.JoinHostPort(proxy.Hostname(), port))
	if err != nil {
		return nil, err
	}

	// If ctx ends during the exchange with the proxy, closing the connection interrupts it. The connection is
	// also closed after any error.
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	defer func() {
		wasInterrupted := !stop()
		if wasInterrupted && err == nil {
			err = context.Cause(ctx)
		}
		if err != nil {
			conn.Close()
		}
	}()

	if proxy.Scheme == "https" {
		conn = tls.Client(conn, &tls.Config{
			ServerName: proxy.Hostname(),
			MinVersion: tls.VersionTLS12,
			Time:       d.Now,
		})
	}
	if err := requestTunnel(conn, proxy.User, addr); err != nil {
		return nil, err
	}
	return conn, nil
}

// requestTunnel asks the proxy at the other end of conn to connect to addr, and checks its answer. user is the
// login at the proxy, or nil.
func requestTunnel(conn net.Conn, user *url.Userinfo, addr string) error {
	req := &http.Request{
		Method: http.MethodConnect,
		URL:    &url.URL{Opaque: addr},
		Host:   addr,
		Header: http.Header{},
	}
	if user != nil {
		password, _ := user.Password()
		login := base64.StdEncoding.EncodeToString([]byte(user.Username() + ":" + password))
		req.Header.Set("Proxy-Authorization", "Basic "+login)
	}

	if err := req.Write(conn); err != nil {
		return err
	}
	reader := bufio.NewReader(conn)
	resp, err := http.ReadResponse(reader, req)
	if err != nil {
		return err
	}
	resp.Body.Close()

	switch {
	case resp.StatusCode != http.StatusOK:
		return fmt.Errorf("it refuses with %d %s", resp.StatusCode, http.StatusText(resp.StatusCode))
	case reader.Buffered() > 0:
		// The caller reads from conn itself, so the buffered bytes would be lost.
		return errors.New("it sends more than its answer")
	}
	return nil
}

// unverifiedConn is a direct connection to an address for which a proxy is available, too. A successful dial
// does not prove that the direct route works, because some firewalls accept connections and then cut them.
type unverifiedConn struct {
	net.Conn
	// onCut is called if the connection fails before any data has arrived.
	onCut func()
	// decided is true once data has arrived, or onCut was called.
	decided bool
}

// Read implements net.Conn.
func (c *unverifiedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.decided {
		return n, err
	}

	switch {
	case n > 0:
		c.decided = true
	case errors.Is(err, net.ErrClosed):
		// This side has closed the connection, which says nothing about the route.
	case err != nil:
		c.decided = true
		c.onCut()
	}
	return n, err
}
