package transfer_test

import (
	"net"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/transport/liveness"
)

// link is the way from a source to a site, for tests in virtual time. All its connections share one queue. The
// way back is free.
type link struct {
	mu      sync.Mutex
	rate    int64         // bytes per second
	delay   time.Duration // in addition to the own queue: the distance, or the traffic of others
	dead    bool
	free    time.Time // when the queue will be empty
	longest time.Duration
	bytes   int64
	conns   []net.Conn
}

// linkQueue is the length of the queue. A sender waits while it is full.
const linkQueue = 10 * time.Second

func kbit(n int64) int64 { return n * 1000 / 8 }

func (l *link) change(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
}

// cut breaks the connections.
func (l *link) cut() {
	l.change(func() {
		for _, c := range l.conns {
			c.Close()
		}
		l.conns = nil
	})
}

// enqueue returns when n more bytes will have left the queue and when they arrive; zero if they never do.
func (l *link) enqueue(n int) (left, arrive time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.dead {
		return left, arrive
	}
	wait := max(time.Until(l.free), 0)
	l.free = time.Now().Add(wait + time.Duration(n)*time.Second/time.Duration(l.rate))
	l.longest, l.bytes = max(l.longest, wait), l.bytes+int64(n)
	return l.free, l.free.Add(l.delay)
}

// carry returns a connection that reads from c through the link.
func (l *link) carry(c net.Conn) net.Conn {
	near, far := net.Pipe()
	slow := &slowConn{Conn: c, near: near, closed: make(chan struct{})}
	l.change(func() { l.conns = append(l.conns, slow) })
	type packet struct {
		data []byte
		at   time.Time
	}
	packets := make(chan packet, 1<<14)
	go func() {
		defer close(packets)
		for {
			buf := make([]byte, 4<<10)
			n, err := c.Read(buf)
			if err != nil {
				return
			}
			if left, at := l.enqueue(n); !at.IsZero() {
				packets <- packet{buf[:n], at}
				slow.until(left.Add(-linkQueue))
			}
		}
	}()
	go func() {
		defer far.Close()
		for p := range packets {
			slow.until(p.at)
			_, _ = far.Write(p.data) // fails only after Close
		}
	}()
	return liveness.Conn(slow)
}

type slowConn struct {
	net.Conn
	near   net.Conn
	once   sync.Once
	closed chan struct{}
}

func (c *slowConn) until(t time.Time) {
	select {
	case <-time.After(time.Until(t)):
	case <-c.closed:
	}
}

func (c *slowConn) Read(p []byte) (int, error) { return c.near.Read(p) }

func (c *slowConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	c.near.Close()
	return c.Conn.Close()
}
