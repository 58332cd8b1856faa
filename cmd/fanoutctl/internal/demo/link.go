package demo

import (
	"context"
	"net"
	"sync"
	"syscall"
)

// link simulates the network link between a site and its parent, so that the demo can break it. Connections
// are only opened from the site to the parent, so it is enough to control the site's dialer.
type link struct {
	parentAddr string // the fabric address of the parent

	mu       sync.Mutex
	upCtx    context.Context // canceled when the link is cut
	markDown context.CancelFunc
}

// restore lets the link carry new connections. It must also be called before a new link is used.
func (l *link) restore() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.upCtx, l.markDown = context.WithCancel(context.Background())
}

// cut closes the connections of the link, and refuses new ones.
func (l *link) cut() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.markDown()
}

// dial implements env.Env.Dial. It refuses connections to the parent while the link is cut, and closes them
// when it gets cut. Connections to other addresses are not affected.
func (l *link) dial(ctx context.Context, network, address string) (net.Conn, error) {
	l.mu.Lock()
	up := l.upCtx
	l.mu.Unlock()

	if address == l.parentAddr && up.Err() != nil {
		return nil, &net.OpError{Op: "dial", Net: network, Err: syscall.ENETUNREACH}
	}

	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if address == l.parentAddr && err == nil {
		context.AfterFunc(up, func() { _ = conn.Close() })
	}
	return conn, err
}
