package client

import (
	"context"
	"fmt"
	"net"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/transport/callerr"
	"github.com/fanout-io/fanout/internal/transport/proxydial"
	"github.com/fanout-io/fanout/pkg/identity"
)

// member is the connection to the agent at one address. It connects with the first call.
type member struct {
	addr      Address
	cfg       *Config
	conn      *grpc.ClientConn
	tcpDialer *proxydial.Dialer
}

// newMember returns the member for an address. It rejects an address that requires TLS if cfg has no identity.
// allow is called during the TLS handshake with the identity of the agent, and can reject that agent before
// anything is sent to it.
func newMember(cfg *Config, addr Address, allow func(*member, identity.ID) error) (*member, error) {
	if cfg.isPlaintext() && !addr.IsLoopback() {
		return nil, &advice.Error{
			What:  fmt.Sprintf("%s is not on this machine, and fanoutctl connects to other machines only with TLS", addr),
			Hint:  "Set --tls-cert, --tls-key and --tls-ca, or use a context that has them (fanoutctl config set).",
			Usage: true,
		}
	}

	m := &member{addr: addr, cfg: cfg, tcpDialer: proxydial.New(cfg.Proxy, cfg.Dial)}
	creds, loginToken, err := m.transportCredentials(func(id identity.ID) error { return allow(m, id) })
	if err != nil {
		return nil, err
	}

	options := []grpc.DialOption{
		grpc.WithChainUnaryInterceptor(m.interceptUnary),
		grpc.WithChainStreamInterceptor(m.interceptStream),
	}
	if loginToken != nil {
		options = append(options, grpc.WithPerRPCCredentials(loginToken))
	}
	// These options set the dialer and the credentials, and record in each error how far the call got.
	options = append(options, callerr.Options(m.dial, creds)...)
	options = append(options,
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff: backoff.Config{
				BaseDelay:  500 * time.Millisecond,
				Multiplier: 1.6,
				Jitter:     0.2,
				MaxDelay:   5 * time.Second,
			},
			MinConnectTimeout: cfg.ConnectTimeout,
		}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessageSize)),
		grpc.WithDisableServiceConfig(),
		grpc.WithUserAgent("fanoutctl"),
	)

	conn, err := grpc.NewClient("passthrough:///"+targetName(addr), options...)
	if err != nil {
		return nil, fmt.Errorf("connecting to %s: %w", addr, err)
	}
	m.conn = conn
	return m, nil
}

// transportCredentials returns the credentials for the member's connection. accept checks the agent's identity.
// loginToken is nil unless the user is identified by a login, whose token must then be sent with each call.
func (m *member) transportCredentials(
	accept func(identity.ID) error,
) (creds credentials.TransportCredentials, loginToken *Login, err error) {
	cfg := m.cfg
	switch {
	case m.addr.Socket != "":
		return insecure.NewCredentials(), nil, nil // A unix socket needs no TLS.
	case cfg.Reporter != "":
		return credentials.NewTLS(cfg.Reporter.ClientTLS()), nil, nil
	case cfg.Identity != nil:
		return credentials.NewTLS(cfg.Identity.ClientTLS(accept)), nil, nil
	case cfg.Login != nil:
		conf, err := identity.LoginClientTLS(cfg.Login.CAFile, cfg.Login.TrustDomain, login.Protocol, accept)
		if err != nil {
			return nil, nil, err
		}
		return credentials.NewTLS(conf), cfg.Login, nil
	default:
		return insecure.NewCredentials(), nil, nil
	}
}

// memberError is the error of a call, together with the member that the call was sent to.
type memberError struct {
	error
	member *member
}

func (e *memberError) Unwrap() error { return e.error }

// GRPCStatus returns the status of the call, for package status.
func (e *memberError) GRPCStatus() *status.Status { return status.Convert(e.error) }

// wrapError records in err that the call was sent to this member.
func (m *member) wrapError(err error) error { return &memberError{err, m} }

// targetName returns the name of the server for gRPC. The name does not decide where the connection goes:
// member.dial does.
func targetName(a Address) string {
	if a.Socket != "" {
		return "localhost"
	}
	return a.HostPort
}

// dial is the dialer for gRPC. It connects to the member's address within the configured timeout.
func (m *member) dial(ctx context.Context, _ string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, m.cfg.ConnectTimeout)
	defer cancel()
	return m.dialOnce(ctx)
}

// dialOnce connects to the member's address. Without TLS, it rejects a connection that has reached another
// machine.
func (m *member) dialOnce(ctx context.Context) (net.Conn, error) {
	if path := m.addr.Socket; path != "" {
		return m.cfg.Dial(ctx, "unix", path)
	}

	conn, err := m.tcpDialer.Connect(ctx, m.addr.HostPort)
	if err != nil {
		return conn, err
	}
	if !m.cfg.isPlaintext() {
		return conn, nil
	}

	// newMember has checked only the text of the address, and a name may resolve to another machine.
	if tcp, ok := conn.RemoteAddr().(*net.TCPAddr); !ok || !tcp.IP.IsLoopback() {
		conn.Close()
		return nil, fmt.Errorf("%s resolves to %s, which is not on this machine: %w", m.addr, conn.RemoteAddr(), errNotLoopback)
	}
	return conn, nil
}

// wasCut reports whether a call has failed with err because a firewall accepted the direct connection, and cut
// it at once. Nothing was sent then, so the call can be repeated. m.tcpDialer makes the next connection through
// the HTTP proxy.
func (m *member) wasCut(err error) bool {
	return status.Code(err) == codes.Unavailable && m.tcpDialer.LastRoute(m.addr.HostPort).WasCut()
}

// awaitConnection waits until gRPC has connected again, but at most for ConnectTimeout.
func (m *member) awaitConnection(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, m.cfg.ConnectTimeout)
	defer cancel()

	state := m.conn.GetState()
	for state != connectivity.Ready {
		if !m.conn.WaitForStateChange(ctx, state) {
			return
		}
		state = m.conn.GetState()
	}
}

// interceptUnary is a gRPC interceptor. It repeats a call once through the proxy if the direct connection was cut.
func (m *member) interceptUnary(
	ctx context.Context, method string, req, reply any,
	cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	err := invoke(ctx, method, req, reply, cc, opts...)
	if m.wasCut(err) {
		m.awaitConnection(ctx)
		return invoke(ctx, method, req, reply, cc, opts...)
	}
	return err
}

// interceptStream is like interceptUnary, for opening a stream.
func (m *member) interceptStream(
	ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn,
	method string, open grpc.Streamer, opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	s, err := open(ctx, desc, cc, method, opts...)
	if m.wasCut(err) {
		m.awaitConnection(ctx)
		return open(ctx, desc, cc, method, opts...)
	}
	return s, err
}
