package world

import (
	"bytes"
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

const (
	// sendBuffer is how many bytes a connection accepts that it has not sent yet.
	sendBuffer = 64 << 10
	// window is how many bytes a connection sends that its peer has not read yet.
	window = 1 << 20
)

// conn is one end of a connection.
type conn struct {
	w             *World
	process       *Process
	peer          *conn
	local, remote net.Addr
	in, out       *stream

	readBy, writeBy time.Time
	writing         bool // writes take turns
	closed          bool
	vanished        bool // closed by a power failure, so the peer was not informed
	wasReset        bool
}

// stream is one direction of a connection. Its buffer holds all bytes that were written and not read: first those
// that have arrived, then those on the way, then those that were not sent yet.
type stream struct {
	from    *conn
	route   route
	buffer  bytes.Buffer
	arrived int // bytes at the start of the buffer
	sent    int // the same, including those on the way
	busy    bool

	// The end of the stream follows the last byte.
	end, endSent, endArrived bool
	// aborted turns the end into a reset.
	aborted bool

	readable, writable sync.Cond
}

// connect returns both ends of a new connection.
func connect(from *Process, fromAddr net.Addr, to *Process, toAddr net.Addr) (client, server *conn) {
	w := from.host.w
	client = &conn{w: w, process: from, local: fromAddr, remote: toAddr}
	server = &conn{w: w, process: to, local: toAddr, remote: fromAddr, peer: client}
	client.peer = server
	for _, c := range []*conn{client, server} {
		c.out = &stream{from: c, route: w.route(c.process.host, c.peer.process.host)}
		c.out.readable.L, c.out.writable.L = &w.mu, &w.mu
		c.peer.in = c.out
		w.conns[c], c.process.conns[c] = struct{}{}, struct{}{}
	}
	return client, server
}

// send sends as much as the route and the receiver accept now.
func (s *stream) send() {
	c := s.from
	for !s.busy && !s.endSent && !c.vanished && !c.wasReset && !c.peer.process.host.off && !s.route.is(silent) {
		if s.end && s.sent == s.buffer.Len() {
			s.endSent = true
			s.travel(0, func() { s.endArrived = true })
			break
		}
		n := min(s.buffer.Len(), window) - s.sent
		if n == 0 {
			break
		}
		n, busy := s.route.carry(n)
		s.sent += n
		s.writable.Broadcast()
		if busy > 0 {
			s.busy = true
			c.w.after(busy, func() { s.busy = false; s.send() })
		}
		s.travel(busy, func() { s.arrived += n })
	}
	if c.closed && (s.endSent || c.vanished || c.wasReset) {
		delete(c.w.conns, c)
		delete(c.process.conns, c)
	}
}

// travel calls arrive when something that takes some time to send has reached the other end.
func (s *stream) travel(sending time.Duration, arrive func()) {
	c := s.from
	done := func() {
		arrive()
		switch {
		case s.endArrived && s.aborted && s.arrived == s.sent:
			c.peer.reset()
		case c.peer.closed && s.arrived > 0 && !c.peer.process.host.off:
			c.refused()
		}
		s.readable.Broadcast()
	}
	if d := sending + s.route.delay(); d > 0 {
		c.w.after(d, done)
	} else {
		done()
	}
}

// refused is called when bytes have arrived at a peer that is closed. The reset follows whatever the peer still has
// to send.
func (c *conn) refused() {
	c.in.aborted = true
	if c.peer.vanished || c.in.endArrived && c.in.arrived == c.in.sent {
		c.reset()
	}
}

// reset makes writes fail, and reads too once they have returned what has arrived.
func (c *conn) reset() {
	c.wasReset = true
	c.out.send()
	c.wake()
}

// abort closes the connection, and resets it at the peer if the host still can.
func (c *conn) abort() {
	c.vanished = c.process.host.off
	c.out.aborted = true
	c.out.buffer.Truncate(c.out.sent)
	c.close()
}

func (c *conn) close() {
	c.closed, c.out.end = true, true
	if c.in.arrived > 0 && !c.vanished {
		c.peer.refused()
	}
	c.out.send()
	c.wake()
}

func (c *conn) wake() {
	c.in.readable.Broadcast()
	c.out.writable.Broadcast()
}

func passed(deadline time.Time) bool { return !deadline.IsZero() && !time.Now().Before(deadline) }

func (c *conn) fail(op string, err error) error {
	if errno, ok := err.(syscall.Errno); ok {
		err = os.NewSyscallError(op, errno)
	}
	return &net.OpError{Op: op, Net: c.local.Network(), Source: c.local, Addr: c.remote, Err: err}
}

// Read implements net.Conn.
func (c *conn) Read(p []byte) (int, error) {
	c.w.mu.Lock()
	defer c.w.mu.Unlock()
	for s := c.in; ; c.w.wait(&s.readable, c.readBy) {
		switch {
		case c.closed:
			return 0, c.fail("read", net.ErrClosed)
		case passed(c.readBy):
			return 0, c.fail("read", os.ErrDeadlineExceeded)
		case s.arrived > 0 || len(p) == 0:
			n := copy(p, s.buffer.Next(min(len(p), s.arrived)))
			s.arrived, s.sent = s.arrived-n, s.sent-n
			s.send()
			return n, nil
		case c.wasReset:
			return 0, c.fail("read", syscall.ECONNRESET)
		case s.endArrived && s.sent == 0:
			return 0, io.EOF
		}
	}
}

// Write implements net.Conn.
func (c *conn) Write(p []byte) (written int, err error) {
	c.w.mu.Lock()
	defer c.w.mu.Unlock()
	s := c.out
	for c.writing {
		s.writable.Wait()
	}
	c.writing = true
	defer func() { c.writing = false; s.writable.Broadcast() }()
	for {
		n := min(len(p)-written, sendBuffer-(s.buffer.Len()-s.sent))
		switch {
		case c.closed:
			return written, c.fail("write", net.ErrClosed)
		case passed(c.writeBy):
			return written, c.fail("write", os.ErrDeadlineExceeded)
		case c.wasReset || s.end:
			return written, c.fail("write", syscall.EPIPE)
		case n == 0 && written < len(p):
			c.w.wait(&s.writable, c.writeBy)
			continue
		}
		s.buffer.Write(p[written : written+n])
		s.send()
		if written += n; written == len(p) {
			return written, nil
		}
	}
}

// Close implements net.Conn. What was written is still sent.
func (c *conn) Close() error {
	return c.change("close", c.close)
}

// CloseWrite ends only the direction to the peer, like that of net.TCPConn.
func (c *conn) CloseWrite() error {
	return c.change("close", func() { c.out.end = true; c.out.send() })
}

// SetDeadline implements net.Conn.
func (c *conn) SetDeadline(t time.Time) error {
	return c.change("set", func() { c.readBy, c.writeBy = t, t })
}

// SetReadDeadline implements net.Conn.
func (c *conn) SetReadDeadline(t time.Time) error { return c.change("set", func() { c.readBy = t }) }

// SetWriteDeadline implements net.Conn.
func (c *conn) SetWriteDeadline(t time.Time) error { return c.change("set", func() { c.writeBy = t }) }

// change changes a connection unless it is closed.
func (c *conn) change(op string, f func()) error {
	c.w.mu.Lock()
	defer c.w.mu.Unlock()
	if c.closed {
		return c.fail(op, net.ErrClosed)
	}
	f()
	c.wake()
	return nil
}

// LocalAddr implements net.Conn.
func (c *conn) LocalAddr() net.Addr { return c.local }

// RemoteAddr implements net.Conn.
func (c *conn) RemoteAddr() net.Addr { return c.remote }
