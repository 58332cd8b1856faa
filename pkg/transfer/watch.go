package transfer

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/transport/liveness"
)

// peers records when each source in use last sent something.
type peers struct {
	mu sync.Mutex
	m  map[string]*peer
}

type peer struct {
	users int // guarded by peers.mu
	last  atomic.Int64
}

func (p *peers) get(addr string) *peer {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.m == nil {
		p.m = make(map[string]*peer)
	}
	e := p.m[addr]
	if e == nil {
		e = new(peer)
		p.m[addr] = e
	}
	e.users++
	return e
}

func (p *peers) put(addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e := p.m[addr]; e != nil {
		e.users--
		if e.users == 0 {
			delete(p.m, addr)
		}
	}
}

// singleStalls is how many times longer one stream may be silent while its source still sends on others.
const singleStalls = 10

// watch cancels a stream on which nothing arrives.
//
// When a link becomes slow, a message that was requested before may take minutes. And a source may wait for the
// content on a slow link of its own. So a silent stream counts as stalled only if there is no sign of either,
// or if the silence lasts ten times as long.
type watch struct {
	peer   *peer
	stall  time.Duration
	cancel context.CancelCauseFunc
	timer  *time.Timer

	mu     sync.Mutex
	armed  bool
	since  time.Time
	stream context.Context // leads to the connection
	waits  time.Time       // when the source last said that it waits for the content
}

func newWatch(p *peer, stall time.Duration, cancel context.CancelCauseFunc) *watch {
	w := &watch{peer: p, stall: stall, cancel: cancel, stream: context.Background()}
	w.timer = time.AfterFunc(stall, w.check) // not armed yet, so it has no effect
	return w
}

// follow makes the bytes on the connection of a stream count as a sign of life.
func (w *watch) follow(stream context.Context) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stream = stream
}

// sourceWaits records that the source waits for the content itself.
func (w *watch) sourceWaits() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.waits = time.Now()
}

// arm starts a wait.
func (w *watch) arm() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.armed = true
	w.since = time.Now()
	w.timer.Reset(w.stall)
}

// disarm ends a wait. The time between two waits, for a limit or the disk, does not count against the source.
func (w *watch) disarm() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.armed = false
	w.timer.Stop()
}

func (w *watch) check() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.armed {
		return
	}
	now := time.Now()
	own := now.Sub(w.since)
	all := min(own, now.Sub(time.Unix(0, w.peer.last.Load())), now.Sub(liveness.Moved(w.stream)), now.Sub(w.waits))
	switch {
	case all < w.stall && own < singleStalls*w.stall:
		w.timer.Reset(max(w.stall-all, time.Millisecond))
	case now.Sub(w.waits) < w.stall: // the flight frees its slot, and chooses its sources again
		w.cancel(fmt.Errorf("%w: the source is still fetching it", ErrLater))
	default:
		w.cancel(fmt.Errorf("%w: nothing for %s", ErrStalled, own.Round(time.Second)))
	}
}
