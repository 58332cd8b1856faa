// This file has links that count, delay, change and cut traffic.

package integration

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/time/rate"
)

// serveTCP listens on a loopback address until the test ends, and handles each connection in a goroutine.
func serveTCP(t testing.TB, handle func(net.Conn)) (addr string) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go handle(c)
		}
	}()
	return l.Addr().String()
}

// proxy is a link that forwards TCP. It counts the bytes that flow towards the client side, and how often a
// connection broke that was transferring blobs.
type proxy struct {
	addr, to string
	down     atomic.Int64 // bytes towards the client side
	breaks   atomic.Int64
	pace     atomic.Pointer[rate.Limiter]
	// harm, if set, may change what flows towards the client side; false: the connection is cut.
	harm atomic.Pointer[func(b []byte) bool]
}

func newProxy(t testing.TB, to string) *proxy {
	p := &proxy{to: to}
	p.addr = serveTCP(t, p.pass)
	return p
}

func (p *proxy) pass(c net.Conn) {
	defer c.Close()
	up, err := net.Dial("tcp", p.to)
	if err != nil {
		return
	}
	defer up.Close()
	go func() {
		_, _ = io.Copy(up, c)
		_ = up.(*net.TCPConn).CloseWrite()
	}()
	flow := &counter{r: up, n: &p.down, pace: &p.pace, harm: &p.harm}
	_, _ = io.Copy(c, flow)
	if flow.busy() {
		p.breaks.Add(1)
	}
}

// throttle limits the rate of a link in bytes per second, for all its connections together.
func (p *proxy) throttle(bytes int) { p.pace.Store(rate.NewLimiter(rate.Limit(bytes), 64<<10)) }

// unthrottle removes the limit.
func (p *proxy) unthrottle() { p.pace.Store(nil) }

// waitCarried waits until a link has carried so many bytes since a count.
func (p *proxy) waitCarried(t testing.TB, since, bytes int64) {
	t.Helper()
	within(t, waitLimit, fmt.Sprintf("%d bytes cross the link", bytes), func() error {
		if n := p.down.Load() - since; n < bytes {
			return fmt.Errorf("%d have", n)
		}
		return nil
	})
}

// alter makes a link change one byte in each of the next n reads that contain a mark; n < 0: in all. It
// returns the number of changes.
func (p *proxy) alter(n int64) *atomic.Int64 {
	var done atomic.Int64
	harm := func(b []byte) bool {
		if i := bytes.Index(b, []byte(mark)); i >= 0 && (n < 0 || done.Load() < n) {
			done.Add(1)
			b[i+len(mark)/2] ^= 1
		}
		return true
	}
	p.harm.Store(&harm)
	return &done
}

func (p *proxy) heal() { p.harm.Store(nil) }

type counter struct {
	r      io.Reader
	n      *atomic.Int64
	pace   *atomic.Pointer[rate.Limiter]
	harm   *atomic.Pointer[func([]byte) bool]
	window time.Time // when the count began
	recent int       // bytes since then
	before int       // bytes in the previous window
}

// busyWindow and busyBytes distinguish a connection that transfers blobs from one that has only heartbeats.
const (
	busyWindow = time.Second
	busyBytes  = 64 << 10
)

// busy reports whether blobs were transferred in the last seconds.
func (c *counter) busy() bool {
	age := time.Since(c.window)
	return age < busyWindow && c.recent+c.before > busyBytes || age < 2*busyWindow && c.recent > busyBytes
}

func (c *counter) note(n int) {
	switch age := time.Since(c.window); {
	case age > 2*busyWindow:
		c.window, c.before, c.recent = time.Now(), 0, 0
	case age > busyWindow:
		c.window, c.before, c.recent = time.Now(), c.recent, 0
	}
	c.recent += n
}

func (c *counter) Read(b []byte) (int, error) {
	n, err := c.r.Read(b)
	if l := c.pace.Load(); l != nil && n > 0 {
		if err := l.WaitN(context.Background(), n); err != nil {
			return 0, err
		}
	}
	if harm := c.harm.Load(); harm != nil && n > 0 && !(*harm)(b[:n]) {
		return n / 2, io.ErrUnexpectedEOF
	}
	c.n.Add(int64(n))
	c.note(n)
	return n, err
}

const (
	mib = 1 << 20
	// piece and streams describe what one large blob has in flight: each stream loses at most the piece that
	// it is receiving.
	piece   = 256 << 10
	streams = 4
	// buffered is what the link may have carried without the receiver having added it to a piece before it
	// was killed: a buffer of the proxy (32 KiB), one of the receiver's connection (128 KiB), and what the
	// receiver's socket contains, which is more on a busy machine.
	buffered = 5 << 19
	// chatter bounds what a link carries besides blobs in such a test: heartbeats, records, manifests.
	// Measured: 4 to 15 KiB.
	chatter = 64 << 10
)

// maxLinkBytes returns how many bytes a link may carry at most for blobs of this size.
func maxLinkBytes(blobs int64) int64 { return blobs + blobs/256 + chatter }

func requireBytesBetween(t testing.TB, what string, got, low, high int64) {
	t.Helper()
	t.Logf("%s: %d bytes, %+d to the least", what, got, got-low)
	if got < low || got > high {
		t.Errorf("%s: %d bytes crossed, want %d to %d", what, got, low, high)
	}
}

// mark is the text that an altering link searches for. It is shorter than any frame and occurs completely
// only in the bytes of the blob, so frames stay intact.
const mark = "<<the-marked-layer>>"

// uplink forwards TCP to a registry, counts what is sent to it, and can be cut.
type uplink struct {
	addr  string
	up    atomic.Int64
	limit atomic.Int64 // cut after so many bytes; 0: never

	mu    sync.Mutex
	conns map[net.Conn]bool
	away  bool
}

func newUplink(t testing.TB, to string) *uplink {
	t.Helper()
	if _, _, err := net.SplitHostPort(to); err != nil {
		to = net.JoinHostPort(to, "80")
	}
	u := &uplink{conns: map[net.Conn]bool{}}
	t.Cleanup(u.cut)
	u.addr = serveTCP(t, func(c net.Conn) { u.pass(c, to) })
	return u
}

func (u *uplink) pass(c net.Conn, to string) {
	defer c.Close()
	far, err := net.DialTimeout("tcp", to, 5*time.Second)
	if err != nil {
		return
	}
	defer far.Close()
	if !u.admits(c) {
		return
	}
	go func() {
		_, _ = io.Copy(c, far)
		_ = c.Close()
	}()
	_, _ = io.Copy(far, io.TeeReader(c, u))
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.conns, c)
}

// admits adds a connection, unless the registry is away.
func (u *uplink) admits(c net.Conn) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.away {
		u.conns[c] = true
	}
	return !u.away
}

// disconnect makes the registry unreachable until back is called.
func (u *uplink) disconnect() (back func()) {
	set := func(away bool) {
		u.mu.Lock()
		defer u.mu.Unlock()
		u.away = away
	}
	set(true)
	u.cut()
	return func() { set(false) }
}

// Write counts, and cuts all connections once when the limit is reached.
func (u *uplink) Write(p []byte) (int, error) {
	n := u.up.Add(int64(len(p)))
	if limit := u.limit.Load(); limit > 0 && n >= limit && u.limit.CompareAndSwap(limit, 0) {
		u.cut()
	}
	return len(p), nil
}

// cut closes all open connections.
func (u *uplink) cut() {
	u.mu.Lock()
	defer u.mu.Unlock()
	for c := range u.conns {
		_ = c.Close()
	}
}

// trunk is a link that counts bytes in both directions, and can be cut.
type trunk struct {
	addr     string
	up, down atomic.Int64 // bytes from the client side, and towards it

	mu    sync.Mutex
	cut   bool
	conns map[net.Conn]bool
}

// throughTrunk returns a function for spec.laid. It makes children and other members reach the site through a trunk.
func throughTrunk(t testing.TB, w *trunk) func(*site) {
	return func(s *site) {
		w.conns = map[net.Conn]bool{}
		t.Cleanup(w.sever)
		to := s.fabric
		w.addr = serveTCP(t, func(c net.Conn) { w.pass(c, to) })
		s.gate = w.addr
	}
}

func (w *trunk) pass(c net.Conn, to string) {
	defer c.Close()
	far, err := net.Dial("tcp", to)
	if err != nil {
		return
	}
	defer far.Close()
	w.mu.Lock()
	cut := w.cut
	if !cut {
		w.conns[c], w.conns[far] = true, true
	}
	w.mu.Unlock()
	if cut {
		return
	}
	defer func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.conns, c)
		delete(w.conns, far)
	}()
	go func() {
		_, _ = io.Copy(tally{far, &w.up}, c)
		_ = far.(*net.TCPConn).CloseWrite()
	}()
	_, _ = io.Copy(tally{c, &w.down}, far)
}

// sever breaks all connections, and prevents new ones until restore is called.
func (w *trunk) sever() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cut = true
	for c := range w.conns {
		_ = c.Close()
	}
}

func (w *trunk) restore() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.cut = false
}

// longLink forwards TCP with a rate and a delay. It needs no network namespace, so it can stand before a server that the
// test has not started.
type longLink struct {
	addr  string
	bytes atomic.Int64 // in both directions
	delay time.Duration
}

func newLongLink(t testing.TB, to string, mbit int, roundTrip time.Duration) *longLink {
	if _, _, err := net.SplitHostPort(to); err != nil {
		to = net.JoinHostPort(to, "80")
	}
	l := &longLink{delay: roundTrip / 2}
	limit := rate.Limit(mbit * 1e6 / 8)
	up, down := rate.NewLimiter(limit, 64<<10), rate.NewLimiter(limit, 64<<10)
	l.addr = serveTCP(t, func(near net.Conn) {
		far, err := net.Dial("tcp", to)
		if err != nil {
			_ = near.Close()
			return
		}
		go l.carry(far, near, up)
		l.carry(near, far, down)
	})
	return l
}

// carry forwards one direction of a connection, and closes the receiving end afterwards.
func (l *longLink) carry(to, from net.Conn, pace *rate.Limiter) {
	type segment struct {
		data []byte
		due  time.Time
	}
	underway := make(chan segment, 1024)
	go func() {
		defer to.Close()
		for s := range underway {
			time.Sleep(time.Until(s.due))
			_, _ = to.Write(s.data) // the other direction notices a closed connection
		}
	}()
	defer close(underway)
	for buf := make([]byte, 16<<10); ; {
		n, err := from.Read(buf)
		if err != nil || pace.WaitN(context.Background(), n) != nil {
			return
		}
		l.bytes.Add(int64(n))
		underway <- segment{bytes.Clone(buf[:n]), time.Now().Add(l.delay)}
	}
}
