package transfer

import (
	"cmp"
	"context"
	"math/bits"
	"slices"
	"sync"
	"time"
)

const (
	// queueTarget is the time for which requested content should keep a link busy, beyond two round trips.
	queueTarget = 2 * time.Second
	// leastRate is that of the slowest link that is expected, 64 kbit/s. The budget never falls below
	// it, since packets that are lost among the traffic of others look like an even slower link.
	leastRate = 8 << 10
	// longestTrip bounds the round trip, which a probe overestimates while earlier requests are still answered.
	longestTrip = 15 * time.Second
	// growth bounds how much a quick answer raises the budget, as a multiple of the answer's size. A router may
	// let a burst pass at full speed, so one answer proves little.
	growth = 3
	// probeEvery is the number of horizons after which the round trip is measured again.
	probeEvery = 20
	// forgetAfter is the pause after which the link may have any other rate.
	forgetAfter = 30 * time.Second
)

// pacer decides how much content this site requests from outside its group, and in which order.
//
// A source sends at once what is requested, and the router before a slow link queues it. Heartbeats and
// everything else on the link would wait behind it. So requests take turns, and the bytes of all open turns
// stay within a budget: what the link has carried in one horizon. The size of a request and the number of
// streams follow from that. On a fast link the budget soon exceeds what the streams ask for.
//
// The horizon includes the round trip of a request, so that a distant or busy source, or a queue that others
// fill, does not look like a slow link. From time to time one block is requested alone to measure it. A busy
// registry takes another time for each request, so a source also says how long it has waited for its registry.
type pacer struct {
	mu      sync.Mutex
	budget  int64
	trip    time.Duration // from a request to its first answer
	lookup  time.Duration // the recent mean of the times that sources have waited for their registries
	probed  time.Time     // when the last probe began
	probing bool          // no other turn begins until the probe has its answer
	used    time.Time     // when a turn last ended or brought bytes
	arrived int64         // all bytes so far
	rate    int64         // bytes per second, when the link was last full
	// open has the bytes that open turns still expect, of small and of large blobs.
	open    struct{ small, large int64 }
	waiting []*turn
}

// turn is the permission for one request.
type turn struct {
	p     *pacer
	class *int64 // its count in pacer.open
	fl    *flight
	size  int64 // bytes that it may request; before it begins, those that it wants
	ready chan struct{}

	// The following fields are guarded by pacer.mu.
	began    time.Time
	before   int64 // pacer.arrived when it began
	open     int64 // bytes that count against the budget; 0 after its end
	probe    bool
	answered bool
	overdue  *time.Timer
}

func (p *pacer) horizon() time.Duration { return 2*max(p.trip, p.lookup) + queueTarget }

func (p *pacer) setBudget(n int64) { p.budget = max(n, int64(leastRate*p.horizon().Seconds())) }

// requestSize returns the most that one request asks for. At least two fit into the budget, so the link is
// busy while the next request travels. It is a power of two, so all sites cut a blob at the same offsets.
func (p *pacer) requestSize() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refresh()
	return p.half()
}

func (p *pacer) half() int64 { return 1 << (bits.Len64(uint64(p.budget)) - 2) }

// refresh forgets what is known about a link that has been idle.
func (p *pacer) refresh() {
	if p.open.small+p.open.large == 0 && time.Since(p.used) > forgetAfter {
		p.trip, p.lookup, p.probed, p.used = 0, 0, time.Time{}, time.Now()
		p.setBudget(0)
	}
}

// linkRate returns the bytes per second at which the link was last seen full, or 0.
func (p *pacer) linkRate() int64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.rate
}

// take waits for a turn for up to want bytes of a flight's blob. The caller must end the turn.
func (p *pacer) take(ctx context.Context, fl *flight, want int64) (*turn, error) {
	t := &turn{p: p, class: &p.open.small, fl: fl, size: want, ready: make(chan struct{})}
	if fl.size >= SmallBlob {
		t.class = &p.open.large
	}
	p.mu.Lock()
	p.refresh()
	p.waiting = append(p.waiting, t)
	p.grant()
	p.mu.Unlock()
	select {
	case <-t.ready:
		return t, nil
	case <-ctx.Done():
		t.end()
		return nil, context.Cause(ctx)
	}
}

// grant begins the turns that fit into the budget. Small and large blobs share it equally. In each kind,
// the blob that lacks the least goes first. So blobs finish one after another, and can be passed on.
func (p *pacer) grant() {
	for len(p.waiting) > 0 && !p.probing {
		t := slices.MinFunc(p.waiting, func(a, b *turn) int {
			return cmp.Or(cmp.Compare(*a.class, *b.class), cmp.Compare(a.fl.left(), b.fl.left()))
		})
		size, open := min(t.size, p.half()), p.open.small+p.open.large
		probe := time.Since(p.probed) > probeEvery*p.horizon()
		if open > 0 && (probe || open+size > p.budget) {
			return
		}
		if probe {
			size, p.probed, p.probing = min(size, block), time.Now(), true
		}
		p.dequeue(t)
		t.size, t.open, t.probe, t.began, t.before = size, size, probe, time.Now(), p.arrived
		*t.class += size
		t.overdue = time.AfterFunc(2*p.horizon(), t.expire)
		close(t.ready)
	}
}

func (p *pacer) dequeue(t *turn) {
	p.waiting = slices.DeleteFunc(p.waiting, func(other *turn) bool { return other == t })
}

// lookedUp records how long the source has waited for its registry before its first answer.
func (t *turn) lookedUp(took time.Duration) {
	t.p.mu.Lock()
	defer t.p.mu.Unlock()
	t.p.lookup += (min(max(took, 0), longestTrip) - t.p.lookup) / 4
}

// got records a message of n bytes.
func (t *turn) got(n int64) {
	p := t.p
	p.mu.Lock()
	defer p.mu.Unlock()
	p.arrived, p.used = p.arrived+n, time.Now()
	if trip := time.Since(t.began); !t.answered && (t.probe || trip < p.trip) {
		p.trip = min(trip, longestTrip)
	}
	t.answered = true
	if n < t.open {
		t.open, *t.class = t.open-n, *t.class-n
		p.grant()
	} else if t.open > 0 {
		t.measure()
		t.release()
	}
}

// measure adapts the budget to what the link has carried during the turn. A turn that ends within the horizon
// never lowers it, since there may have been nothing more to request.
func (t *turn) measure() {
	p := t.p
	took := max(time.Since(t.began), time.Microsecond)
	rate := float64(p.arrived-t.before) / took.Seconds()
	fits := int64(min(rate*p.horizon().Seconds(), MaxBlob))
	if took > p.horizon() {
		p.setBudget(min(p.budget, fits))
	} else {
		p.setBudget(max(p.budget, min(fits, p.budget+growth*t.size)))
	}
	if took > p.horizon()/2 && rate > 0 {
		p.rate = int64(rate)
	} else if int64(rate) > 2*p.rate {
		p.rate = 0
	}
}

// expire ends a turn that takes too long, so that one request without an answer holds up no other. The request
// continues. If nothing has arrived at all, the round trip may have become longer.
func (t *turn) expire() {
	p := t.p
	p.mu.Lock()
	defer p.mu.Unlock()
	if t.open == 0 {
		return
	}
	if p.arrived == t.before {
		p.probed = time.Time{}
	}
	t.measure()
	t.release()
}

// end ends the turn without a measurement: the request has failed, or its source waits for the content itself.
// Later calls have no effect.
func (t *turn) end() {
	t.p.mu.Lock()
	defer t.p.mu.Unlock()
	t.answered = true
	t.p.dequeue(t)
	t.release()
}

// release returns the turn's part of the budget.
func (t *turn) release() {
	p := t.p
	if t.open > 0 {
		t.overdue.Stop()
		t.open, *t.class, p.used = 0, *t.class-t.open, time.Now()
		p.probing = false // a probe is the only open turn
	}
	p.grant()
}
