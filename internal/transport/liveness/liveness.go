// Package liveness tells a slow link from a dead one.
//
// On a slow link one gRPC message can take minutes, so a timer that waits for whole messages would end a
// stream that works. The connections of this package note when bytes arrive, and a stream can ask for that.
package liveness

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/peer"

	"github.com/fanout-io/fanout/internal/wait"
)

// Timeout is how long a link between groups may carry nothing before it counts as dead. A router may queue
// ten seconds of data. A handshake passes that queue three times, and so does a packet that is lost twice.
// It leaves time to report a dead link within a minute.
const Timeout = 45 * time.Second

// progressBytes is how many bytes count as progress. Pings and window updates stay far below it.
const progressBytes = 4 << 10

// Conn returns a connection whose progress Moved reports.
func Conn(c net.Conn) net.Conn { return &conn{Conn: c, addr: &progressAddr{Addr: c.LocalAddr()}} }

type conn struct {
	net.Conn
	addr *progressAddr
}

// progressAddr is the local address of a connection, with its progress. gRPC hands nothing else of a connection to
// its streams, whatever the credentials are.
type progressAddr struct {
	net.Addr
	bytesRead    atomic.Int64
	lastProgress atomic.Pointer[time.Time]
}

// LocalAddr implements net.Conn.
func (c *conn) LocalAddr() net.Addr { return c.addr }

// Read implements net.Conn.
func (c *conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.addr.bytesRead.Add(int64(n)) >= progressBytes {
		c.addr.bytesRead.Store(0)
		c.addr.lastProgress.Store(new(time.Now()))
	}
	return n, err
}

// Listener returns a listener of connections whose progress Moved reports. It turns their TCP keepalives off:
// gRPC notices dead peers itself, and probes cost bytes on metered links.
func Listener(l net.Listener) net.Listener { return listener{l} }

type listener struct{ net.Listener }

// Accept implements net.Listener.
func (l listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	if tcp, ok := c.(*net.TCPConn); ok {
		_ = tcp.SetKeepAlive(false)
	}
	return Conn(c), nil
}

// LastProgress returns when data last arrived on the connection of a stream, given the stream's context. It returns
// the zero time if that is unknown.
func LastProgress(stream context.Context) time.Time {
	if p, ok := peer.FromContext(stream); ok {
		if a, ok := p.LocalAddr.(*progressAddr); ok {
			if t := a.lastProgress.Load(); t != nil {
				return *t
			}
		}
	}
	return time.Time{}
}

// CancelIfSilent calls cancel when the connection of a stream has moved no data for some time, counted from now
// at the earliest. It watches until the stream ends. The result reports whether it has called cancel.
func CancelIfSilent(stream context.Context, limit time.Duration, cancel func()) (wasCanceled func() bool) {
	var canceled atomic.Bool
	go func() {
		for left := limit; wait.For(stream, left) == nil; {
			left = limit - time.Since(LastProgress(stream))
			if left <= 0 {
				canceled.Store(true)
				cancel()
				return
			}
		}
	}()
	return canceled.Load
}
