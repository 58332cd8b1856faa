package embedded

import (
	"context"
	"net"
	"os"
	"sync"
	"syscall"
)

// memoryListener is a net.Listener for clients in this process, whose connections are pipes in memory. Since no other
// process can reach it, requests on these connections need no login.
type memoryListener struct {
	// addr is the address that clients outside this process use.
	addr net.Addr
	// dialed passes the server's end of each new connection to Accept.
	dialed chan net.Conn
	closed chan struct{}
	// close closes the channel closed. It may be called more than once.
	close func()
}

// inProcessConn is the server's end of a connection in memory.
type inProcessConn struct{ net.Conn }

// inProcessKey is set in the context of a request that has arrived on an inProcessConn.
type inProcessKey struct{}

// markInProcess is the ConnContext of the server. It marks the requests that arrive on a connection in memory.
func markInProcess(ctx context.Context, c net.Conn) context.Context {
	if _, ok := c.(inProcessConn); ok {
		return context.WithValue(ctx, inProcessKey{}, true)
	}
	return ctx
}

// isInProcess reports whether ctx belongs to a request from a client in this process.
func isInProcess(ctx context.Context) bool { return ctx.Value(inProcessKey{}) != nil }

func newMemoryListener(addr net.Addr) *memoryListener {
	m := &memoryListener{addr: addr, dialed: make(chan net.Conn), closed: make(chan struct{})}
	m.close = sync.OnceFunc(func() { close(m.closed) })
	return m
}

// dial connects to the listener. It blocks until the registry runs, and fails like a refused TCP connection
// after the listener is closed.
func (m *memoryListener) dial(ctx context.Context) (net.Conn, error) {
	clientEnd, serverEnd := net.Pipe()
	select {
	case m.dialed <- inProcessConn{serverEnd}:
		return clientEnd, nil
	case <-m.closed:
		refused := os.NewSyscallError("connect", syscall.ECONNREFUSED)
		return nil, &net.OpError{Op: "dial", Net: "tcp", Addr: m.addr, Err: refused}
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// Accept implements net.Listener.
func (m *memoryListener) Accept() (net.Conn, error) {
	select {
	case c := <-m.dialed:
		return c, nil
	case <-m.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener.
func (m *memoryListener) Close() error {
	m.close()
	return nil
}

// Addr implements net.Listener.
func (m *memoryListener) Addr() net.Addr { return m.addr }
