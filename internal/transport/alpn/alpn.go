// Package alpn lets several gRPC servers share one TLS port. A client chooses its server by the protocol that it
// offers in the handshake (ALPN), and each server has its own rules for certificates.
//
// One server owns the TCP listener, and uses Credentials. It performs all handshakes, and passes the connections for
// each other server to the Port on which that server listens.
package alpn

import (
	"crypto/tls"
	"net"
	"slices"
	"sync"

	"google.golang.org/grpc/credentials"
)

// Port is the net.Listener of a server that shares the TCP port of another server. The connections that it
// accepts have already finished their TLS handshake.
type Port struct {
	protocol string
	conf     *tls.Config
	conns    chan net.Conn // passes connections from the dispatcher to Accept

	closed    chan struct{}
	closeOnce sync.Once
}

// NewPort returns a Port for the clients that offer the given protocol. Their handshakes use conf.
func NewPort(protocol string, conf *tls.Config) *Port {
	conf = conf.Clone()
	conf.NextProtos = []string{protocol}
	return &Port{
		protocol: protocol,
		conf:     conf,
		conns:    make(chan net.Conn),
		closed:   make(chan struct{}),
	}
}

// Accept implements net.Listener.
func (p *Port) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (p *Port) Close() error {
	p.closeOnce.Do(func() { close(p.closed) })
	return nil
}

// Addr implements net.Listener.
func (p *Port) Addr() net.Addr { return addr(p.protocol) }

// addr is the net.Addr of a Port. A Port has no address of its own, so this is the name of its protocol.
type addr string

func (addr) Network() string  { return "tcp" }
func (a addr) String() string { return string(a) }

// Conn is a TLS connection that a Port has accepted.
type Conn struct {
	net.Conn
	State tls.ConnectionState // the result of the handshake
	raw   net.Conn
}

// NetConn returns the underlying connection, without TLS.
func (c *Conn) NetConn() net.Conn { return c.raw }

// Credentials returns the credentials for the server that owns the TCP listener. A client that offers the
// protocol of one of the ports is passed to that port, and never reaches this server. All other handshakes use
// conf.
func Credentials(conf *tls.Config, ports ...*Port) credentials.TransportCredentials {
	conf = conf.Clone()
	conf.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		for _, p := range ports {
			if slices.Contains(hello.SupportedProtos, p.protocol) {
				return p.conf, nil
			}
		}
		return nil, nil // crypto/tls then uses conf.
	}
	return &dispatcher{credentials.NewTLS(conf), ports}
}

// dispatcher wraps TLS credentials. After a handshake, it passes the connection to the port of the negotiated
// protocol, if there is one.
type dispatcher struct {
	credentials.TransportCredentials
	ports []*Port
}

// ServerHandshake implements credentials.TransportCredentials.
func (s *dispatcher) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := s.TransportCredentials.ServerHandshake(raw)
	if err != nil {
		return nil, nil, err
	}
	tlsInfo, isTLS := info.(credentials.TLSInfo)
	if !isTLS {
		return conn, info, nil
	}

	for _, p := range s.ports {
		if tlsInfo.State.NegotiatedProtocol != p.protocol {
			continue
		}
		select {
		case p.conns <- &Conn{Conn: conn, State: tlsInfo.State, raw: raw}:
		case <-p.closed:
			_ = raw.Close()
		}
		// This error makes gRPC neither serve the connection nor close it.
		return nil, nil, credentials.ErrConnDispatched
	}
	return conn, info, nil
}

// Clone implements credentials.TransportCredentials.
func (s *dispatcher) Clone() credentials.TransportCredentials {
	return &dispatcher{s.TransportCredentials.Clone(), s.ports}
}
