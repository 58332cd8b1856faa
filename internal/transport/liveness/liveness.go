// Package liveness distinguishes a slow link from a dead one.
//
// On a slow link, one gRPC message can take minutes. A timeout that waits for whole messages would therefore end a
// stream that works. The connections of this package record when bytes arrive, and a stream can look up that time.
package liveness

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/peer"

	"github.com/fanout-io/fanout/internal/wait"
)

// Timeout is how long a link between groups may carry no data before it counts as dead.
//
// A router may queue ten seconds of data. A handshake passes that queue three times, and so does a packet that
// is lost twice. The timeout is longer than that, but still short enough to report a dead link within a
// minute.
const Timeout = 45 * time.Second

// progressBytes is the number of received bytes that count as progress. The pings and window updates of HTTP/2
// stay far below it.
const progressBytes = 4 << 10

// Conn wraps a connection, so that LastProgress can report its progress.
func Conn(c net.Conn) net.Conn { return &conn{Conn: c, addr: &progressAddr{Addr: c.LocalAddr()}} }

// conn is a connection that records its progress in its local address.
type conn struct {
	net.Conn
	addr *progressAddr
}

// progressAddr is the local address of a connection, extended by its progress. The progress is stored here
// because the addresses are the only part of a connection that gRPC passes to its streams with any kind of
// credentials.
type progressAddr struct {
	net.Addr
	bytesRead    atomic.Int64              // the bytes received since lastProgress
	lastProgress atomic.Pointer[time.Time] // nil until the first progressBytes have arrived
}

// LocalAddr implements net.Conn.
func (c *conn) LocalAddr() net.Addr { return c.addr }

// Read implements net.Conn.
func (c *conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	sinceProgress := c.addr.bytesRead.Add(int64(n))
	if sinceProgress >= progressBytes {
		c.addr.bytesRead.Store(0)
		c.addr.lastProgress.Store(new(time.Now()))
	}
	return n, err
}

// Listener wraps a listener, so that LastProgress can report the progress of its connections. It turns their
// TCP keepalives off, because gRPC detects dead peers itself, and the probes cost bytes on metered links.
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

// LastProgress returns when the connection of a gRPC stream last made progress, which means that another
// progressBytes had arrived. stream is the stream's context. It returns the zero time if there was no progress
// yet, or if the connection is not from Conn or Listener.
func LastProgress(stream context.Context) time.Time {
	p, ok := peer.FromContext(stream)
	if !ok {
		return time.Time{}
	}
	addr, ok := p.LocalAddr.(*progressAddr)
	if !ok {
		return time.Time{}
	}

	if t := addr.lastProgress.Load(); t != nil {
		return *t
	}
	return time.Time{}
}

// CancelIfSilent watches the connection of a stream in the background, until the stream's context ends. It
// calls cancel when the connection has made no progress for the duration limit, but not earlier than limit
// from now. The returned function reports whether it has called cancel.
func CancelIfSilent(stream context.Context, limit time.Duration, cancel func()) (wasCanceled func() bool) {
	var canceled atomic.Bool
	go func() {
		remaining := limit
		for {
			if err := wait.For(stream, remaining); err != nil {
				return
			}
			remaining = limit - time.Since(LastProgress(stream))
			if remaining <= 0 {
				canceled.Store(true)
				cancel()
				return
			}
		}
	}()
	return canceled.Load
}
