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

// sessionCredentials are the credentials of a server on an alpn.Port, whose connections have finished TLS. They give each call the
// result of that handshake. If there are too many connections they close the oldest, so a reporter that leaks them
// locks out no other.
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

// session is a connection. It is no credentials.TLSInfo, so nothing can take a name in the reporter's own certificate for
// an identity.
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

// tlsStateOf returns the result of the handshake for a call.
func tlsStateOf(ctx context.Context) tls.ConnectionState {
	if p, ok := peer.FromContext(ctx); ok {
		if c, ok := p.AuthInfo.(session); ok {
			return c.State
		}
	}
	return tls.ConnectionState{}
}
