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
	mu     sync.Mutex
	byAddr map[string]*peer
}

type peer struct {
	users        int // guarded by peers.mu
	lastReceived atomic.Int64
}

func (p *peers) acquire(addr string) *peer {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.byAddr == nil {
		p.byAddr = make(map[string]*peer)
	}
	e := p.byAddr[addr]
	if e == nil {
		e = new(peer)
		p.byAddr[addr] = e
	}
	e.users++
	return e
}

func (p *peers) release(addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e := p.byAddr[addr]; e != nil {
		e.users--
		if e.users == 0 {
			delete(p.byAddr, addr)
		}
	}
}

// singleStreamFactor is how many times longer one stream may be silent while its source still sends on others.
const singleStreamFactor = 10

// stallWatch cancels a stream on which nothing arrives.
//
// When a link becomes slow, a message that was requested before may take minutes. And a source may wait for the
// content on a slow link of its own. So a silent stream counts as stalled only if there is no sign of either,
// or if the silence lasts ten times as long.
type stallWatch struct {
	peer   *peer
	stall  time.Duration
	cancel context.CancelCauseFunc
	timer  *time.Timer

	mu             sync.Mutex
	armed          bool
	armedAt        time.Time
	stream         context.Context // leads to the connection
	lastWaitReport time.Time       // when the source last said that it waits for the content
}

func newStallWatch(p *peer, stall time.Duration, cancel context.CancelCauseFunc) *stallWatch {
	w := &stallWatch{peer: p, stall: stall, cancel: cancel, stream: context.Background()}
	w.timer = time.AfterFunc(stall, w.check) // not armed yet, so it has no effect
	return w
}

// follow makes the bytes on the connection of a stream count as a sign of life.
func (w *stallWatch) follow(stream context.Context) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stream = stream
}

// noteSourceWaits records that the source waits for the content itself.
func (w *stallWatch) noteSourceWaits() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lastWaitReport = time.Now()
}

// arm starts a wait.
func (w *stallWatch) arm() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.armed = true
	w.armedAt = time.Now()
	w.timer.Reset(w.stall)
}

// disarm ends a wait. The time between two waits, for a limit or the disk, does not count against the source.
func (w *stallWatch) disarm() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.armed = false
	w.timer.Stop()
}

func (w *stallWatch) check() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.armed {
		return
	}
	now := time.Now()
	streamSilence := now.Sub(w.armedAt)
	totalSilence := min(streamSilence, now.Sub(time.Unix(0, w.peer.lastReceived.Load())), now.Sub(liveness.Moved(w.stream)), now.Sub(w.lastWaitReport))
	switch {
	case totalSilence < w.stall && streamSilence < singleStreamFactor*w.stall:
		w.timer.Reset(max(w.stall-totalSilence, time.Millisecond))
	case now.Sub(w.lastWaitReport) < w.stall: // the flight frees its slot, and chooses its sources again
		w.cancel(fmt.Errorf("%w: the source is still fetching it", ErrLater))
	default:
		w.cancel(fmt.Errorf("%w: nothing for %s", ErrStalled, streamSilence.Round(time.Second)))
	}
}
