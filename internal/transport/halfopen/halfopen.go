// Package halfopen limits the number of half-open connections, whose clients have not identified themselves
// yet. Anybody who reaches a listener can open them. Without a limit, they could use up the memory and the
// file descriptors of the agent.
package halfopen

import (
	"container/list"
	"net"
	"sync"

	"google.golang.org/grpc/credentials"
)

// Set holds the half-open connections of a listener. When there are too many, it closes the oldest one, which
// has had the most time to identify itself. So new clients are served even while somebody opens connections
// and stays silent. A Set is safe for concurrent use.
type Set struct {
	limit int

	mu    sync.Mutex
	order list.List                  // the net.Conn values, the oldest first
	conns map[net.Conn]*list.Element // the element of each connection in order
}

// NewSet returns an empty set for at most limit connections.
func NewSet(limit int) *Set { return &Set{limit: limit, conns: map[net.Conn]*list.Element{}} }

// Add adds a connection. If the set then exceeds its limit, Add closes the oldest connection.
func (s *Set) Add(c net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.conns[c] = s.order.PushBack(c)
	if s.order.Len() > s.limit {
		oldest := s.order.Front().Value.(net.Conn)
		s.remove(oldest)
		closeNow(oldest)
	}
}

// closeNow closes a connection without blocking. For a TLS connection it closes the underlying one, because
// tls.Conn.Close sends an alert first, and would wait for a client that reads nothing.
func closeNow(c net.Conn) {
	if t, ok := c.(interface{ NetConn() net.Conn }); ok { // such as *tls.Conn
		c = t.NetConn()
	}
	_ = c.Close() // The goroutine that reads from the connection gets an error.
}

// Remove removes a connection that was closed, or whose client has identified itself.
func (s *Set) Remove(c net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.remove(c)
}

// remove is like Remove, but s.mu must be held.
func (s *Set) remove(c net.Conn) {
	if e := s.conns[c]; e != nil {
		s.order.Remove(e)
		delete(s.conns, c)
	}
}

// Close closes all connections in the set.
func (s *Set) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		s.remove(c)
		closeNow(c)
	}
}

// Credentials wraps the credentials of a gRPC server, so that at most limit handshakes are in progress at a
// time.
func Credentials(c credentials.TransportCredentials, limit int) credentials.TransportCredentials {
	return &boundedCredentials{c, NewSet(limit)}
}

// boundedCredentials keeps each connection in a Set for the duration of its handshake.
type boundedCredentials struct {
	credentials.TransportCredentials
	handshakes *Set
}

// ServerHandshake implements credentials.TransportCredentials.
func (b *boundedCredentials) ServerHandshake(conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	b.handshakes.Add(conn)
	defer b.handshakes.Remove(conn)
	return b.TransportCredentials.ServerHandshake(conn)
}

// Clone implements credentials.TransportCredentials.
func (b *boundedCredentials) Clone() credentials.TransportCredentials {
	return &boundedCredentials{b.TransportCredentials.Clone(), b.handshakes}
}
