package reporters

import (
	"context"
	"crypto/tls"
	"net"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/peer"

	"github.com/fanout-io/fanout/internal/transport/alpn"
	"github.com/fanout-io/fanout/internal/transport/halfopen"
)

// sessionCredentials are the transport credentials of a gRPC server on an alpn.Port. The connections of such a
// port have already finished their TLS handshake, so the credentials only make its result available to each
// call.
//
// If there are too many connections, the oldest one is closed. So a reporter that leaks connections does not
// lock out the others.
type sessionCredentials struct {
	credentials.TransportCredentials
	open *halfopen.Set
}

func newSessionCredentials() sessionCredentials {
	return sessionCredentials{insecure.NewCredentials(), halfopen.NewSet(maxConns)}
}

// ServerHandshake implements credentials.TransportCredentials.
func (s sessionCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	s.open.Add(conn)
	c := session{conn.(*alpn.Conn), s.open}
	return c, c, nil
}

// Clone implements credentials.TransportCredentials.
func (s sessionCredentials) Clone() credentials.TransportCredentials { return s }

// session is the connection of a reporter, and also its credentials.AuthInfo. It is deliberately not a
// credentials.TLSInfo, so that no code can treat a name in the reporter's own certificate as an identity.
type session struct {
	*alpn.Conn
	open *halfopen.Set
}

// AuthType implements credentials.AuthInfo.
func (session) AuthType() string { return "reporter" }

// Close implements net.Conn.
func (c session) Close() error {
	c.open.Remove(c.Conn)
	return c.Conn.Close()
}

// tlsStateOf returns the result of the TLS handshake of the connection on which a call arrived. It returns the
// zero value if the call did not arrive on a session.
func tlsStateOf(ctx context.Context) tls.ConnectionState {
	if p, ok := peer.FromContext(ctx); ok {
		if c, ok := p.AuthInfo.(session); ok {
			return c.State
		}
	}
	return tls.ConnectionState{}
}
