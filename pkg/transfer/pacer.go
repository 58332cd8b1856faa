package transfer

import (
	"math/bits"
	"time"

	"github.com/fanout-io/fanout/pkg/store"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

const (
	// Beyond two round trips, requested content should keep a link busy for the time of two pieces, within these
	// bounds. That is how long more important content may have to share the link with it.
	shortestQueue = 250 * time.Millisecond
	longestQueue  = 2 * time.Second
	// leastRate is that of the slowest link that is expected, 64 kbit/s. The window never falls below
	// it, since packets that are lost among the traffic of others look like an even slower link.
	leastRate = 8 << 10
	// longestTrip bounds the round trip, which a probe overestimates while earlier requests are still answered.
	longestTrip = 15 * time.Second
	// longTrip is the round trip from which a link is long, and longRequest the least size of a request there.
	longTrip    = 100 * time.Millisecond
	longRequest = 64 << 10
	// TCP speeds up only while it has more to send than it may. So while the rate of a long link is above startRate and
	// still grows by startGain, the horizon is longer by startQueue.
	startRate  = 128 << 10
	startGain  = 1.5
	startQueue = 3 * time.Second
	// startTrips is the number of round trips in which a new connection brings its first piece.
	startTrips = 5
	// growth bounds how much a quick answer widens the window, as a multiple of the answer's size. A router may
	// let a burst pass at full speed, so one answer proves little.
	growth = 3
	// probeEvery is the number of horizons after which the round trip is measured again.
	probeEvery = 20
	// forgetAfter is the pause after which the link may have any other rate.
	forgetAfter = 30 * time.Second
)

// pacer decides how much content this site has requested from outside its group at a time. The lock of its scheduler
// guards it.
//
// A source sends at once what is requested, and the router before a slow link queues it. Heartbeats and
// everything else on the link would wait behind it. So the bytes of all open requests stay within a window: what the
// link has carried in one horizon. The size of a request and the number of streams follow from that. On a fast link
// the window soon exceeds what the streams ask for.
//
// The horizon includes the round trip of a request, so that a distant or busy source, or a queue that others
// fill, does not look like a slow link. From time to time one block is requested alone to measure it. A busy
// registry takes another time for each request, so a source also says how long it has waited for its registry.
type pacer struct {
	window   int64
	trip     time.Duration     // from a request to its first answer
	lookup   time.Duration     // the recent mean of the times that sources have waited for their registries
	probed   time.Time         // when the last probe began
	probing  bool              // a probe waits for its answer
	used     time.Time         // when a request last ended or brought bytes
	arrived  int64             // all bytes so far
	best     float64           // follows the highest rate, about one horizon late
	measured time.Time         // when best last did
	grew     time.Time         // when the rate of a long link last grew by startGain
	rate     int64             // bytes per second, when the link was last full
	open     [urgent + 1]int64 // the bytes that requests still expect, by priority
}

// lease is the part of the window that one request has.
type lease struct {
	priority transferv1.Priority
	size     int64 // bytes that it may request
	got      int64
	open     int64 // bytes that count against the window; 0 after its end
	began    time.Time
	before   int64 // pacer.arrived when it began
	probe    bool
	answered bool
}

// horizon returns the time for which the window should keep a link of some bytes per second busy.
func (p *pacer) horizon(rate float64) time.Duration {
	pieces := time.Duration(2 * store.PieceSize / max(rate, leastRate) * float64(time.Second))
	return 2*max(p.trip, p.lookup) + min(max(pieces, shortestQueue), longestQueue)
}

// requestTimeout returns how long a request may keep its part of the window.
func (p *pacer) requestTimeout() time.Duration { return 2 * p.horizon(leastRate) }

func (p *pacer) setWindow(n int64) {
	p.window = max(n, int64(leastRate*p.horizon(leastRate).Seconds()))
}

// requestSize returns the most that one request asks for. At least two fit into the window, so the link is
// busy while the next request travels. It is a power of two, so all sites cut a blob at the same offsets.
func (p *pacer) requestSize() int64 {
	if p.openFrom(0) == 0 && time.Since(p.used) > forgetAfter {
		p.trip = 0
		p.lookup = 0
		p.best = 0
		p.probed = time.Time{}
		p.used = time.Now()
		p.setWindow(0)
	}
	half := int64(1) << (bits.Len64(uint64(p.window)) - 2)
	if p.isLong() {
		return max(half/4, longRequest) // one for each connection
	}
	return half
}

// isLong reports whether one connection may be unable to fill the link. A sender has at most a few megabytes under
// way on each, and much less after a loss.
func (p *pacer) isLong() bool { return p.trip-p.lookup >= longTrip && p.window >= 2*longRequest }

// speedsUp reports whether the connections of a long link are still speeding up. Their rate grows in bursts, since a new
// connection needs several round trips for its first piece.
func (p *pacer) speedsUp() bool { return time.Since(p.grew) < startTrips*p.trip }

// openFrom returns the bytes that requests of at least some priority still expect.
func (p *pacer) openFrom(least transferv1.Priority) (n int64) {
	for _, open := range p.open[least:] {
		n += open
	}
	return n
}

func (p *pacer) probeIsDue() bool { return time.Since(p.probed) > probeEvery*p.horizon(leastRate) }

// hasRoom reports whether a request may begin. The first one of a priority does not wait for those of lower ones.
func (p *pacer) hasRoom(priority transferv1.Priority, size int64) bool {
	return p.openFrom(priority) == 0 || !p.probing && !p.probeIsDue() && p.openFrom(0)+size <= p.window
}

// begin returns the lease of a request for up to size bytes.
func (p *pacer) begin(priority transferv1.Priority, size int64) lease {
	probe := p.openFrom(0) == 0 && p.probeIsDue()
	if probe {
		size = min(size, block)
		p.probed = time.Now()
		p.probing = true
	}
	p.open[priority] += size
	return lease{priority: priority, size: size, open: size, began: time.Now(), before: p.arrived, probe: probe}
}

func (p *pacer) lookedUp(took time.Duration) {
	p.lookup += (min(max(took, 0), longestTrip) - p.lookup) / 4
}

// answered measures the round trip by the first answer to a request, which its source has delayed for some time.
func (p *pacer) answered(l *lease, delay time.Duration) {
	if trip := max(time.Since(l.began)-delay, 0); !l.answered && (l.probe || trip < p.trip) {
		p.trip = min(trip, longestTrip)
	}
	l.answered = true
}

// got records a message of n bytes.
func (p *pacer) got(l *lease, n int64) {
	p.arrived += n
	p.used = time.Now()
	p.answered(l, 0)
	l.got += n
	if l.got >= l.size {
		p.measure(l)
		p.release(l)
	} else if l.open > 0 {
		l.open -= n
		p.open[l.priority] -= n
	}
}

// measure adapts the window to what the link has carried during a request. One that ends within the horizon
// never narrows it, since there may have been nothing more to request. Neither does one whose lease has ended before.
func (p *pacer) measure(l *lease) {
	took := max(time.Since(l.began), time.Microsecond)
	rate := float64(p.arrived-l.before) / took.Seconds()
	horizon := p.horizon(rate)
	widest := p.window + growth*l.size
	if p.isLong() && rate > startRate && rate > startGain*p.best {
		horizon += startQueue
		widest = MaxBlob
		p.grew = time.Now()
	}
	p.best += (max(rate, p.best) - p.best) * min(time.Since(p.measured).Seconds()/p.horizon(leastRate).Seconds(), 1)
	p.measured = time.Now()
	fits := int64(min(rate*horizon.Seconds(), MaxBlob))
	switch {
	case took <= horizon:
		p.setWindow(max(p.window, min(fits, widest)))
	case l.open > 0:
		p.setWindow(min(p.window, fits))
	}
	if l.open == 0 {
		return
	}
	if took > horizon/2 && rate > 0 {
		p.rate = int64(rate)
	} else if int64(rate) > 2*p.rate {
		p.rate = 0
	}
}

// expire ends a lease that takes too long, and reports whether it was still open. If nothing has arrived at all, the
// round trip may have become longer.
func (p *pacer) expire(l *lease) bool {
	if l.open == 0 {
		return false
	}
	if p.arrived == l.before {
		p.probed = time.Time{}
	}
	p.measure(l)
	p.release(l)
	return true
}

// release ends a lease without a measurement.
func (p *pacer) release(l *lease) {
	if l.open > 0 {
		p.open[l.priority] -= l.open
		l.open = 0
		p.used = time.Now()
		p.probing = p.probing && !l.probe
	}
}
