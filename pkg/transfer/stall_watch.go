package transfer

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/transport/liveness"
)

// peers records when each source that is in use last sent content, on any stream.
type peers struct {
	mu     sync.Mutex
	byAddr map[string]*peer
}

// peer is the state of one source.
type peer struct {
	users        int          // the number of downloads and relays that use the source; guarded by peers.mu
	lastReceived atomic.Int64 // when content last arrived, in Unix nanoseconds
}

// acquire returns the peer of an address, which it creates if necessary. The caller must call release.
func (p *peers) acquire(addr string) *peer {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.byAddr == nil {
		p.byAddr = make(map[string]*peer)
	}
	entry := p.byAddr[addr]
	if entry == nil {
		entry = new(peer)
		p.byAddr[addr] = entry
	}
	entry.users++
	return entry
}

// release ends one use of a peer, and removes the peer after its last use.
func (p *peers) release(addr string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if entry := p.byAddr[addr]; entry != nil {
		entry.users--
		if entry.users == 0 {
			delete(p.byAddr, addr)
		}
	}
}

// singleStreamFactor multiplies the time for which one stream may be silent, while its source shows other
// signs of life.
const singleStreamFactor = 10

// stallWatch cancels a stream on which nothing arrives.
//
// Silence alone does not prove a stall. When a link becomes slow, a message that was requested earlier may
// take minutes. And a source may be waiting for the content on a slow link of its own. So a silent stream
// counts as stalled only if its source shows no other sign of life, or if the silence lasts singleStreamFactor
// times as long.
type stallWatch struct {
	peer   *peer
	stall  time.Duration           // how long the source may be silent
	cancel context.CancelCauseFunc // cancels the stream
	timer  *time.Timer

	mu             sync.Mutex
	armed          bool // a message is being awaited
	armedAt        time.Time
	stream         context.Context // the stream's context, by which its connection is found
	lastWaitReport time.Time       // when the source last reported that it waits for the content
}

// newStallWatch returns a watch that is not armed yet.
func newStallWatch(p *peer, stall time.Duration, cancel context.CancelCauseFunc) *stallWatch {
	w := &stallWatch{peer: p, stall: stall, cancel: cancel, stream: context.Background()}
	w.timer = time.AfterFunc(stall, w.check) // check has no effect until the watch is armed
	return w
}

// watchConnectionOf makes the bytes on the connection of a stream count as a sign of life.
func (w *stallWatch) watchConnectionOf(stream context.Context) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.stream = stream
}

// noteSourceWaits records that the source has reported that it is itself waiting for the content.
func (w *stallWatch) noteSourceWaits() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.lastWaitReport = time.Now()
}

// arm starts the wait for the next message.
func (w *stallWatch) arm() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.armed = true
	w.armedAt = time.Now()
	w.timer.Reset(w.stall)
}

// disarm ends the wait for a message. The time between two waits, which this site spends on a limit or on its
// disk, does not count against the source.
func (w *stallWatch) disarm() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.armed = false
	w.timer.Stop()
}

// check runs when the timer fires. It cancels the stream if it has stalled, and otherwise sets the timer
// again.
func (w *stallWatch) check() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !w.armed {
		return
	}

	now := time.Now()
	streamSilence := now.Sub(w.armedAt)

	// The other signs of life are content on any stream of the source, bytes on this stream's connection, and a
	// report that the source waits. totalSilence is the time without any sign.
	sinceContent := now.Sub(time.Unix(0, w.peer.lastReceived.Load()))
	sinceTraffic := now.Sub(liveness.LastProgress(w.stream))
	sinceWaitReport := now.Sub(w.lastWaitReport)
	totalSilence := min(streamSilence, sinceContent, sinceTraffic, sinceWaitReport)

	switch {
	case totalSilence < w.stall && streamSilence < singleStreamFactor*w.stall:
		// The source has shown a sign of life, so keep waiting.
		w.timer.Reset(max(w.stall-totalSilence, time.Millisecond))
	case sinceWaitReport < w.stall:
		// The source is alive, but has waited for too long. ErrLater makes the flight choose its sources
		// again. A flight that has received nothing also lets another flight run meanwhile.
		w.cancel(fmt.Errorf("%w: the source is still fetching it", ErrLater))
	default:
		w.cancel(fmt.Errorf("%w: nothing for %s", ErrStalled, streamSilence.Round(time.Second)))
	}
}
