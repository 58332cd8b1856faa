// Package alpn lets several gRPC servers share one TLS port. A client chooses its server by the protocol that it offers
// in the handshake (ALPN), and each server has its own rules for certificates.
package alpn

import (
	"crypto/tls"
	"net"
	"slices"
	"sync"

	"google.golang.org/grpc/credentials"
)

// Port is the listener of a server that shares a port with another one. Its connections have finished their handshake.
type Port struct {
	protocol  string
	conf      *tls.Config
	conns     chan net.Conn
	closed    chan struct{}
	closeOnce sync.Once
}

// NewPort returns a port for the clients that offer a protocol.
func NewPort(protocol string, conf *tls.Config) *Port {
	conf = conf.Clone()
	conf.NextProtos = []string{protocol}
	return &Port{protocol: protocol, conf: conf, conns: make(chan net.Conn), closed: make(chan struct{})}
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

type addr string

func (addr) Network() string  { return "tcp" }
func (a addr) String() string { return string(a) }

// Conn is a connection of a Port.
type Conn struct {
	net.Conn
	State tls.ConnectionState
	raw   net.Conn
}

// NetConn returns the connection below TLS.
func (c *Conn) NetConn() net.Conn { return c.raw }

// Credentials returns the credentials of the server that owns the port. The clients of the other servers never reach
// it.
func Credentials(conf *tls.Config, ports ...*Port) credentials.TransportCredentials {
	conf = conf.Clone()
	conf.GetConfigForClient = func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		for _, p := range ports {
			if slices.Contains(hello.SupportedProtos, p.protocol) {
				return p.conf, nil
			}
		}
		return nil, nil
	}
	return &dispatcher{credentials.NewTLS(conf), ports}
}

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
	if t, ok := info.(credentials.TLSInfo); ok {
		for _, p := range s.ports {
			if t.State.NegotiatedProtocol != p.protocol {
				continue
			}
			select {
			case p.conns <- &Conn{conn, t.State, raw}:
			case <-p.closed:
				_ = raw.Close()
			}
			return nil, nil, credentials.ErrConnDispatched
		}
	}
	return conn, info, nil
}

// Clone implements credentials.TransportCredentials.
func (s *dispatcher) Clone() credentials.TransportCredentials {
	return &dispatcher{s.TransportCredentials.Clone(), s.ports}
}
