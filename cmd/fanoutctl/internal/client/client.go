package client

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/internal/auth/reporter"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/identity"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	seedv1 "github.com/fanout-io/fanout/proto/fanout/seed/v1"
)

const (
	// ConnectTimeout is the default time limit for establishing a connection.
	ConnectTimeout = 5 * time.Second
	// tlsCheckTimeout is the time limit of the check whether an agent requires TLS.
	tlsCheckTimeout = 2 * time.Second
	// maxMessageSize is the limit for a response, in bytes. It is enough for a tree with about 10,000 sites.
	maxMessageSize = 64 << 20
)

// Address is the address of an agent: HOST:PORT or the path of a unix socket. Exactly one field is set.
type Address struct {
	HostPort string
	Socket   string
}

// ParseAddress parses HOST:PORT or unix:PATH.
func ParseAddress(text string) (Address, error) {
	if path, ok := strings.CutPrefix(text, "unix:"); ok {
		path = strings.TrimPrefix(path, "//") // accept unix:///run/x too
		if path == "" {
			return Address{}, fmt.Errorf("server %q has no socket path; use unix:PATH", text)
		}
		abs, err := filepath.Abs(path)
		if err != nil {
			return Address{}, fmt.Errorf("server %q: %w", text, err)
		}
		return Address{Socket: abs}, nil
	}

	if strings.Contains(text, "/") {
		return Address{}, fmt.Errorf("server %q is not valid; use HOST:PORT, or unix:PATH for a socket", text)
	}
	host, port, err := net.SplitHostPort(text)
	if err != nil || host == "" || port == "" {
		return Address{}, fmt.Errorf("server %q is not valid; use HOST:PORT, such as 127.0.0.1:7400, or unix:PATH", text)
	}
	if n, err := net.LookupPort("tcp", port); err != nil || n == 0 {
		return Address{}, fmt.Errorf("server %q: %q is not a valid port", text, port)
	}
	return Address{HostPort: text}, nil
}

// Addresses lists the addresses of a group's members. The preferred member comes first.
type Addresses []Address

// ParseAddresses parses unix:PATH, or a comma-separated list of HOST:PORT. It drops duplicates.
func ParseAddresses(list string) (all Addresses, err error) {
	for _, text := range userconf.SplitServers(list) {
		if text == "" {
			return nil, fmt.Errorf("server %q has an empty address; use HOST:PORT,HOST:PORT", list)
		}
		addr, err := ParseAddress(text)
		if err != nil {
			return nil, err
		}
		// SplitServers does not split a list that begins with unix:, so a socket can't be followed by more.
		if addr.Socket != "" && len(all) > 0 {
			return nil, fmt.Errorf("server %q has a socket in a list; use unix:PATH alone, or HOST:PORT,HOST:PORT", list)
		}

		if !slices.Contains(all, addr) {
			all = append(all, addr)
		}
	}
	return all, nil
}

func (all Addresses) String() string {
	texts := make([]string, len(all))
	for i, a := range all {
		texts[i] = a.String()
	}
	return strings.Join(texts, ",")
}

// AreLoopback reports whether all agents are on this machine.
func (all Addresses) AreLoopback() bool {
	for _, a := range all {
		if !a.IsLoopback() {
			return false
		}
	}
	return true
}

func (a Address) String() string {
	if a.Socket != "" {
		return "unix:" + a.Socket
	}
	return a.HostPort
}

// IsLoopback reports whether the agent is on this machine, so that TLS is optional.
func (a Address) IsLoopback() bool {
	if a.Socket != "" {
		return true
	}
	ok, err := identity.IsLoopback(a.HostPort)
	return ok && err == nil
}

// Config has the agents' addresses and the user's identity.
type Config struct {
	// Servers are the configured addresses. There must be at least one.
	Servers Addresses

	// At most one of Identity, Login and Reporter is used. If none is set, the client does not use TLS.
	//
	// Identity provides the user's certificate. It is nil if the user has none.
	Identity *identity.Source
	// Login identifies the user by a token instead of a certificate.
	Login *Login
	// Reporter is the token of "fanoutctl report", which reports on a Kubernetes cluster. It takes precedence
	// over Identity and Login.
	Reporter reporter.Token

	// ConnectTimeout is the time limit for establishing a connection. If it is 0, the default is used.
	ConnectTimeout time.Duration

	// Known are the members that earlier commands have learned. They are probed after Servers.
	Known userconf.Members
	// Learn is called with the group's members each time that an agent reports them. If it is nil, the client
	// learns no members.
	Learn func(userconf.Members)
	// Note is called with a message for the user when another member gets the calls. It may be nil.
	Note func(string)
	// Allow returns an error if the agent at one of Servers is not the expected agent. If it is nil, that is
	// not checked.
	Allow func(Address, identity.ID) error

	// Proxy returns the HTTP proxy to use when a direct connection with TLS fails. If it is nil, no proxy is used.
	Proxy func(*http.Request) (*url.URL, error)
	// Dial opens the connections. If it is nil, a net.Dialer is used.
	Dial DialFunc
}

// DialFunc is the type of net.Dialer.DialContext.
type DialFunc func(ctx context.Context, network, addr string) (net.Conn, error)

// Login identifies the user by a token.
type Login struct {
	// CAFile and TrustDomain identify the agents to which the token may be sent.
	CAFile, TrustDomain string
	// Token returns a valid token. It returns "" if the caller only wants to ask the agent where to log in.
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

// isPlaintext reports whether the connections are made without TLS.
func (c *Config) isPlaintext() bool { return c.Identity == nil && c.Login == nil && c.Reporter == "" }

// Client is a client of a group. It knows the configured addresses in Config.Servers, and the learned addresses,
// which the group has reported. For each address it has one member, which holds the connection.
//
// All calls go to the current member. If that one is unavailable, the client fails over to another member.
//
// A Client connects with the first call, and is safe for concurrent use.
type Client struct {
	adminv1.AdminServiceClient
	cfg   Config
	first *member // the member at the first configured address

	lifetime    context.Context // canceled by Close
	endLifetime context.CancelFunc
	monitoring  sync.WaitGroup // waits for the goroutine that runs monitor

	choosing wait.Lock              // must be held to change current
	current  atomic.Pointer[choice] // nil until a member is chosen

	// mu guards the fields below.
	mu sync.Mutex
	// members has the member at each address. A member stays here after its address has left learned, since
	// calls may still use its connection.
	members map[Address]*member
	// learned has the addresses that the group has reported last.
	learned Addresses
}

// New returns a client. It rejects addresses that require TLS if there is no identity. It doesn't connect
// yet.
func New(cfg Config) (*Client, error) {
	if cfg.ConnectTimeout == 0 {
		cfg.ConnectTimeout = ConnectTimeout
	}
	if cfg.Dial == nil {
		// Keep-alive packets detect a dead machine within a minute. Servers may reject frequent gRPC pings.
		keepAlive := net.KeepAliveConfig{Enable: true, Idle: 15 * time.Second, Interval: 5 * time.Second, Count: 4}
		cfg.Dial = (&net.Dialer{KeepAliveConfig: keepAlive}).DialContext
	}
	// Without TLS, the client connects only to this machine.
	if cfg.isPlaintext() {
		cfg.Proxy = nil
	}

	c := &Client{cfg: cfg, members: map[Address]*member{}}
	// router sends each call to the current member, and handles the failover.
	c.AdminServiceClient = adminv1.NewAdminServiceClient(router{c})
	c.lifetime, c.endLifetime = context.WithCancel(context.Background())

	for _, addr := range cfg.Servers {
		if err := c.addMember(addr); err != nil {
			_ = c.Close()
			return nil, err
		}
	}

	c.first = c.members[cfg.Servers[0]]
	c.setLearned(cfg.Known.Addresses)
	return c, nil
}

// addMember creates the member for an address, unless it exists. Once New has returned, the caller must hold
// c.mu.
func (c *Client) addMember(addr Address) error {
	if c.members[addr] != nil {
		return nil
	}
	m, err := newMember(&c.cfg, addr, c.checkAgent)
	if err != nil {
		return err
	}
	c.members[addr] = m
	return nil
}

// checkAgent returns an error if id, the identity in the certificate at a member's address, is not acceptable.
// Config.Allow applies only to the configured addresses. At a learned address, any member of the group may
// answer, since the group may replace its machines.
func (c *Client) checkAgent(m *member, id identity.ID) error {
	if !id.IsSite() {
		return fmt.Errorf("%s is not an agent", id)
	}
	if c.cfg.Allow != nil && slices.Contains(c.cfg.Servers, m.addr) {
		if err := c.cfg.Allow(m.addr, id); err != nil {
			return err
		}
	}
	return c.checkGroup(m, id.Group)
}

// Seed returns the client of the service that moves content to and from disks.
func (c *Client) Seed() seedv1.SeedServiceClient { return seedv1.NewSeedServiceClient(router{c}) }

// Close closes the connections.
func (c *Client) Close() (err error) {
	c.endLifetime()
	c.monitoring.Wait()

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.members {
		err = errors.Join(err, m.conn.Close())
	}
	return err
}

// Server returns the address of the agent that gets the calls.
func (c *Client) Server() Address { return c.currentMember().addr }

// currentMember returns the member that gets the calls, or the first configured member if none is chosen yet.
func (c *Client) currentMember() *member {
	if current := c.current.Load(); current != nil {
		return current.member
	}
	return c.first
}
