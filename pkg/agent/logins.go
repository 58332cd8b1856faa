package agent

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/tap"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/internal/transport/halfopen"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
)

// People who log in with OIDC connect to the same fabric address as other agents, but a separate gRPC server
// handles their calls. That server offers only the services for people, and it verifies the token of a call
// before it reads the request.

// maxLoginStreams is the maximum number of concurrent calls on one connection to the server for logins.
const maxLoginStreams = 100

// loginOptions returns the options of the server for people who log in.
func (a *Agent) loginOptions() []grpc.ServerOption {
	return []grpc.ServerOption{
		grpc.Creds(loginCredentials{halfopen.NewSet(maxHandshakes)}),
		grpc.InTapHandle(a.authenticate),
		grpc.MaxHeaderListSize(2 * login.MaxTokenSize),
		grpc.MaxConcurrentStreams(maxLoginStreams),
		grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionIdle: a.handshakeTimeout()}),
	}
}

// authenticate verifies the bearer token of a call, and returns a context that contains the caller's identity.
func (a *Agent) authenticate(ctx context.Context, call *tap.Info) (context.Context, error) {
	token := ""
	if h := call.Header.Get("authorization"); len(h) == 1 {
		token, _ = strings.CutPrefix(h[0], "Bearer ")
	}
	if token == "" {
		return ctx, a.loginRequired("you are not logged in")
	}

	person, err := a.Login.Verify(ctx, token)
	if errors.Is(err, login.ErrUnavailable) {
		return ctx, status.Errorf(codes.Unavailable, "this agent can't verify your login: %v", err)
	}
	if err != nil {
		return ctx, a.loginRequired(err.Error())
	}

	// The connection no longer counts toward the limit of unidentified clients.
	if p, ok := peer.FromContext(ctx); ok {
		if c, ok := p.AuthInfo.(loginAuthInfo); ok {
			c.markIdentified()
		}
	}
	return guard.WithLogin(ctx, person), nil
}

// loginRequired returns the error for a caller who is not logged in. Its details contain the login server to
// use.
func (a *Agent) loginRequired(reason string) error {
	st := status.New(codes.Unauthenticated, reason)
	details := &adminv1.LoginRequired{
		Issuer:   a.Login.Issuer(),
		ClientId: a.Login.ClientID(),
		Scopes:   a.Config.OIDC.Scopes,
	}
	if detailed, err := st.WithDetails(details); err == nil {
		st = detailed
	}
	return st.Err()
}

// loginCredentials are the transport credentials of the server for logins. Its connections have already
// finished their TLS handshake, so these credentials only limit the number of clients that have not presented
// a valid token yet.
type loginCredentials struct{ unidentified *halfopen.Set }

// loginAuthInfo is the credentials.AuthInfo of one connection to the server for logins.
type loginAuthInfo struct {
	credentials.CommonAuthInfo

	// markIdentified removes the connection from the set of unidentified clients.
	markIdentified func()
}

// AuthType implements credentials.AuthInfo.
func (loginAuthInfo) AuthType() string { return "login" }

// ServerHandshake implements credentials.TransportCredentials. It adds the connection to the set of unidentified
// clients, where it stays until it presents a valid token or is closed.
func (c loginCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	c.unidentified.Add(conn)
	leaveSet := sync.OnceFunc(func() { c.unidentified.Remove(conn) })

	info := loginAuthInfo{
		CommonAuthInfo: credentials.CommonAuthInfo{SecurityLevel: credentials.PrivacyAndIntegrity},
		markIdentified: leaveSet,
	}
	return loginConn{conn, leaveSet}, info, nil
}

// loginConn is a connection that leaves the set of unidentified clients when it is closed.
type loginConn struct {
	net.Conn
	leaveSet func()
}

// Close implements net.Conn.
func (c loginConn) Close() error {
	c.leaveSet()
	return c.Conn.Close()
}

// ClientHandshake implements credentials.TransportCredentials.
func (loginCredentials) ClientHandshake(context.Context, string, net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return nil, nil, errors.New("these credentials are for servers")
}

// Info implements credentials.TransportCredentials.
func (loginCredentials) Info() credentials.ProtocolInfo {
	return credentials.ProtocolInfo{SecurityProtocol: "login"}
}

// Clone implements credentials.TransportCredentials.
func (c loginCredentials) Clone() credentials.TransportCredentials { return c }

// OverrideServerName implements credentials.TransportCredentials.
func (loginCredentials) OverrideServerName(string) error { return nil }
