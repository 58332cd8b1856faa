// Package client connects fanoutctl to an agent, and explains errors to the user.
//
// Without TLS, nothing is sent to other machines. The client rejects addresses that are not loopback
// addresses, and checks the address again after it has connected.
package client

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/advice"
	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/internal/transport/callerr"
	"github.com/fanout-io/fanout/internal/transport/proxydial"
	"github.com/fanout-io/fanout/pkg/identity"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"
)

const (
	// ConnectTimeout is the time limit for a connection.
	ConnectTimeout = 5 * time.Second
	// tlsTimeout is the time limit of the check whether an agent requires TLS.
	tlsTimeout = 2 * time.Second
	// maxMessage is enough for a tree with about 10,000 sites.
	maxMessage = 64 << 20
)

// Address is the address of an agent: HOST:PORT or the path of a unix socket.
type Address struct {
	HostPort string
	Socket   string
}

// ParseAddress parses HOST:PORT or unix:PATH.
func ParseAddress(s string) (Address, error) {
	if path, ok := strings.CutPrefix(s, "unix:"); ok {
		path = strings.TrimPrefix(path, "//") // accept unix:///run/x too
		if path == "" {
			return Address{}, fmt.Errorf("server %q has no socket path; use unix:PATH", s)
		}
		abs, err := filepath.Abs(path)
		if err != nil {
			return Address{}, fmt.Errorf("server %q: %w", s, err)
		}
		return Address{Socket: abs}, nil
	}
	if strings.Contains(s, "/") {
		return Address{}, fmt.Errorf("server %q is not valid; use HOST:PORT, or unix:PATH for a socket", s)
	}
	host, port, err := net.SplitHostPort(s)
	if err != nil || host == "" || port == "" {
		return Address{}, fmt.Errorf("server %q is not valid; use HOST:PORT, such as 127.0.0.1:7400, or unix:PATH", s)
	}
	if n, err := net.LookupPort("tcp", port); err != nil || n == 0 {
		return Address{}, fmt.Errorf("server %q: %q is not a valid port", s, port)
	}
	return Address{HostPort: s}, nil
}

func (a Address) String() string {
	if a.Socket != "" {
		return "unix:" + a.Socket
	}
	return a.HostPort
}

// Loopback reports whether the agent is on this machine, so that TLS is optional.
func (a Address) Loopback() bool {
	if a.Socket != "" {
		return true
	}
	ok, err := identity.IsLoopback(a.HostPort)
	return ok && err == nil
}

// Config has the agent's address and the user's identity.
type Config struct {
	Server         Address
	Identity       *identity.Source // nil: no certificate
	Login          *Login           // used instead of a certificate; without either, there is no TLS
	ConnectTimeout time.Duration    // 0 means the default
	// Allow returns an error if the agent that answers is not the expected one; nil: every agent is.
	Allow func(identity.ID) error
	// Proxy returns the HTTP proxy for a connection with TLS that fails without it; nil: there is none.
	Proxy func(*http.Request) (*url.URL, error)
	// DialSocket connects to a Unix socket; nil: to a real one.
	DialSocket DialFunc
}

// DialFunc is the type of net.Dialer.DialContext.
type DialFunc func(ctx context.Context, network, addr string) (net.Conn, error)

// Login identifies the user by a token.
type Login struct {
	TLS *tls.Config // see identity.LoginClientTLS
	// Token returns a valid token, or "" to find out where to log in.
	Token func(context.Context) (string, error)
}

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (l *Login) GetRequestMetadata(ctx context.Context, _ ...string) (map[string]string, error) {
	token, err := l.Token(ctx)
	if err != nil {
		return nil, status.Error(codes.Unauthenticated, err.Error())
	}
	return map[string]string{"authorization": "Bearer " + token}, nil
}

// RequireTransportSecurity implements credentials.PerRPCCredentials.
func (l *Login) RequireTransportSecurity() bool { return true }

// plain reports whether the connection has no TLS.
func (c *Config) plain() bool { return c.Identity == nil && c.Login == nil }

// allowing accepts the certificates of agents that a function allows; nil: of all.
func allowing(allow func(identity.ID) error) func(identity.ID) error {
	return func(id identity.ID) error {
		if !id.IsSite() {
			return fmt.Errorf("%s is not an agent", id)
		}
		if allow != nil {
			return allow(id)
		}
		return nil
	}
}

// NewLogin returns a login for the agents of a trust domain that allow accepts; nil: all. A token goes only to
// these.
func NewLogin(caFile, trustDomain string, allow func(identity.ID) error, token func(context.Context) (string, error)) (*Login, error) {
	conf, err := identity.LoginClientTLS(caFile, trustDomain, login.Protocol, allowing(allow))
	return &Login{conf, token}, err
}

// Client is a client of one agent. It connects with the first call.
type Client struct {
	adminv1.AdminServiceClient
	cfg  Config
	conn *grpc.ClientConn
	tcp  *proxydial.Dialer
}

// New returns a client. It rejects addresses that require TLS if there is no identity. It doesn't connect
// yet.
func New(cfg Config) (*Client, error) {
	if cfg.ConnectTimeout == 0 {
		cfg.ConnectTimeout = ConnectTimeout
	}
	if cfg.DialSocket == nil {
		cfg.DialSocket = new(net.Dialer).DialContext
	}
	if cfg.plain() && !cfg.Server.Loopback() {
		return nil, &advice.Problem{
			What:  fmt.Sprintf("%s is not on this machine, and fanoutctl connects to other machines only with TLS", cfg.Server),
			Hint:  "Set --tls-cert, --tls-key and --tls-ca, or use a context that has them (fanoutctl config set).",
			Usage: true,
		}
	}
	if cfg.plain() {
		cfg.Proxy = nil
	}
	// Keep-alive packets detect a dead machine within a minute. Servers may reject frequent gRPC pings.
	d := net.Dialer{KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 5 * time.Second, Count: 4}}
	c := &Client{cfg: cfg, tcp: proxydial.New(cfg.Proxy, d.DialContext)}
	creds := insecure.NewCredentials()
	options := []grpc.DialOption{grpc.WithChainUnaryInterceptor(c.unary), grpc.WithChainStreamInterceptor(c.stream)}
	switch {
	case cfg.Server.Socket != "":
	case cfg.Identity != nil:
		creds = credentials.NewTLS(cfg.Identity.ClientTLS(allowing(cfg.Allow)))
	case cfg.Login != nil:
		creds = credentials.NewTLS(cfg.Login.TLS)
		options = append(options, grpc.WithPerRPCCredentials(cfg.Login))
	}
	conn, err := grpc.NewClient("passthrough:///"+targetName(cfg.Server), append(append(options,
		callerr.Options(c.dial, creds)...),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.Config{BaseDelay: 500 * time.Millisecond,
			Multiplier: 1.6, Jitter: 0.2, MaxDelay: 5 * time.Second}, MinConnectTimeout: cfg.ConnectTimeout}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessage)),
		grpc.WithDisableServiceConfig(),
		grpc.WithUserAgent("fanoutctl"),
	)...)
	if err != nil {
		return nil, fmt.Errorf("connecting to %s: %w", cfg.Server, err)
	}
	c.conn, c.AdminServiceClient = conn, adminv1.NewAdminServiceClient(conn)
	return c, nil
}

// Seed returns the client of the service that moves content to and from disks.
func (c *Client) Seed() seedv1.SeedServiceClient { return seedv1.NewSeedServiceClient(c.conn) }

// Close closes the connection.
func (c *Client) Close() error { return c.conn.Close() }

func targetName(a Address) string {
	if a.Socket != "" {
		return "localhost"
	}
	return a.HostPort
}

func (c *Client) dial(ctx context.Context, _ string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, c.cfg.ConnectTimeout)
	defer cancel()
	return c.dialOnce(ctx)
}

func (c *Client) dialOnce(ctx context.Context) (net.Conn, error) {
	if path := c.cfg.Server.Socket; path != "" {
		return c.cfg.DialSocket(ctx, "unix", path)
	}
	conn, err := c.tcp.Connect(ctx, c.cfg.Server.HostPort)
	if err != nil || !c.cfg.plain() {
		return conn, err
	}
	if tcp, ok := conn.RemoteAddr().(*net.TCPAddr); !ok || !tcp.IP.IsLoopback() {
		conn.Close()
		return nil, fmt.Errorf("%s resolves to %s, which is not on this machine: %w", c.cfg.Server, conn.RemoteAddr(), errNotLoopback)
	}
	return conn, nil
}

// rerouted reports whether a call failed because a firewall cut the direct connection at once. The call was not sent
// then, so it can be repeated. rerouted first waits for the next connection, which uses the proxy.
func (c *Client) rerouted(ctx context.Context, err error) bool {
	if status.Code(err) != codes.Unavailable || !c.tcp.LastRoute(c.cfg.Server.HostPort).Cut() {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, c.cfg.ConnectTimeout)
	defer cancel()
	for state := c.conn.GetState(); state != connectivity.Ready && c.conn.WaitForStateChange(ctx, state); {
		state = c.conn.GetState()
	}
	return true
}

func (c *Client) unary(
	ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	err := invoke(ctx, method, req, reply, cc, opts...)
	if c.rerouted(ctx, err) {
		return invoke(ctx, method, req, reply, cc, opts...)
	}
	return err
}

func (c *Client) stream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	s, err := open(ctx, desc, cc, method, opts...)
	if c.rerouted(ctx, err) {
		return open(ctx, desc, cc, method, opts...)
	}
	return s, err
}

// Server returns the agent's address.
func (c *Client) Server() Address { return c.cfg.Server }
