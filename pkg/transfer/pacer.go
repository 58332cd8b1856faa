package transfer

import (
	"math/bits"
	"time"

	"github.com/fanout-io/fanout/pkg/store"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// These constants use four terms, which the type pacer explains in full:
//
//   - The window is the number of bytes that may be requested and not yet received.
//   - The horizon is the time that the link should need to carry one window.
//   - A probe is a small request that measures the round trip.
//   - A link is long if its round trip is so high that one connection may be unable to fill it.
const (
	// These bound the queue time, the part of the horizon for which content may wait in front of the link. For
	// that long, more important content may have to share the link with content that was requested earlier.
	minQueueTime = 250 * time.Millisecond
	maxQueueTime = 2 * time.Second
	// minRate is the rate of the slowest link that is expected, 64 kbit/s. The window always allows this rate, since
	// packets that are lost among other traffic look like an even slower link.
	minRate = 8 << 10
	// maxRoundTrip bounds the round trip, which a probe overestimates while earlier requests are still being answered.
	maxRoundTrip = 15 * time.Second

	// longRoundTrip is the round trip from which a link counts as long.
	longRoundTrip = 100 * time.Millisecond
	// minLongRequest is the minimum size of a request on a long link.
	minLongRequest = 64 << 10

	// TCP speeds up only while it has more data than it may send. So while the rate of a long link is above
	// speedUpMinRate (in bytes per second) and still grows by the factor speedUpGain, the horizon is longer by
	// speedUpQueueTime.
	speedUpMinRate   = 128 << 10
	speedUpGain      = 1.5
	speedUpQueueTime = 3 * time.Second
	// speedUpTrips is the number of round trips in which a new connection brings its first piece. A link still
	// counts as speeding up for that long after its rate last grew.
	speedUpTrips = 5

	// maxGrowth bounds how much a quick answer widens the window, as a multiple of the answer's size. A router may
	// let a burst pass at full speed, so one answer proves little.
	maxGrowth = 3
	// probeEvery is the number of horizons after which the round trip is measured again.
	probeEvery = 20
	// forgetAfter is the idle time after which the pacer calls forgetMeasurements, since the link may have
	// changed.
	forgetAfter = 30 * time.Second
)

// pacer limits how many bytes this site has requested from outside its group and not yet received. The lock of
// its scheduler guards it.
//
// A source sends requested content at once, and the router in front of a slow link queues it. Heartbeats and
// all other traffic on the link would wait behind that queue. So the bytes of all open requests must fit into
// a window. The window is the number of bytes that the link has carried in a short time, the horizon. For
// example, 100 KB/s and a horizon of 2 s give a window of 200 KB. The size of a request and the number of busy
// streams follow from the window. On a fast link, the window soon exceeds what the streams request.
//
// The horizon includes the round trip of a request, so that a distant or busy source, or a queue that other
// traffic fills, does not look like a slow link. To measure the round trip, the pacer from time to time
// requests one block (4 KiB) alone, the probe. A busy registry takes a different time for each request, so a
// source also reports how long it has waited for its registry.
//
// The scheduler asks hasRoom before a request, and then calls begin, which returns the request's lease on the
// window. The lease ends with the request's last bytes (recordBytes), after a timeout (expire), or with
// release.
type pacer struct {
	window       int64             // the limit for the sum of openBytes
	openBytes    [urgent + 1]int64 // the bytes that open requests still expect, by priority
	arrivedBytes int64             // all bytes that have arrived so far
	lastUsed     time.Time         // when a request last ended or brought bytes

	roundTrip  time.Duration // the time from a request to its first answer
	lookupTime time.Duration // the moving average of the times that sources have waited for their registries
	lastProbe  time.Time     // when the last probe began
	probing    bool          // a probe is waiting for its answer

	rate        int64     // bytes per second when the link was last full, or 0 if that is not known
	peakRate    float64   // follows the highest rate, about one horizon late
	peakUpdated time.Time // when peakRate was last updated
	lastGrowth  time.Time // when the rate of a long link last grew by speedUpGain
	lastOverdue time.Time // when bytes last arrived for a lease that had expired
}

// lease is the part of the window that one request uses.
type lease struct {
	priority      transferv1.Priority
	size          int64 // the bytes that the request may ask for
	received      int64 // the bytes that have arrived for the request
	openBytes     int64 // the bytes that count against the window; it is 0 when the lease has ended
	began         time.Time
	arrivedBefore int64 // the value of pacer.arrivedBytes when the lease began
	isProbe       bool
	answered      bool // the first answer has arrived
	expired       bool // the request has taken too long: see expire
}

// isOpen reports whether the lease still counts against the window.
func (l *lease) isOpen() bool { return l.openBytes > 0 }

// horizon returns the time for which the open requests should keep a link busy that carries rate bytes per
// second. It is twice the wait for an answer, plus a queue time in which the link carries about two pieces.
func (p *pacer) horizon(rate float64) time.Duration {
	twoPieces := time.Duration(2 * store.PieceSize / max(rate, minRate) * float64(time.Second))
	queueTime := min(max(twoPieces, minQueueTime), maxQueueTime)
	return 2*max(p.roundTrip, p.lookupTime) + queueTime
}

// longestHorizon returns the horizon of the slowest link that is expected.
func (p *pacer) longestHorizon() time.Duration { return p.horizon(minRate) }

// requestTimeout returns how long a request may keep its part of the window.
func (p *pacer) requestTimeout() time.Duration { return 2 * p.longestHorizon() }

// setWindow sets the window to n bytes, but not below the window of a link with minRate.
func (p *pacer) setWindow(n int64) {
	p.window = max(n, int64(minRate*p.longestHorizon().Seconds()))
}

// requestSize returns the maximum size of one request. At least two requests fit into the window, so the link
// is busy while the next request travels. The size is a power of two, so all sites cut a blob at the same
// offsets.
//
// requestSize can also reset the pacer: if the link has been idle for forgetAfter, it first calls
// forgetMeasurements.
func (p *pacer) requestSize() int64 {
	if p.isIdle() && time.Since(p.lastUsed) > forgetAfter {
		p.forgetMeasurements()
	}

	// halfWindow is the largest power of two that fits into the window twice.
	halfWindow := int64(1) << (bits.Len64(uint64(p.window)) - 2)
	if p.isLong() {
		// An eighth of the window gives each connection one request. A long link has 2*FetcherConfig.Streams
		// connections, which is eight by default.
		return max(halfWindow/4, minLongRequest)
	}
	return halfWindow
}

// forgetMeasurements makes the pacer start again with the smallest window and a probe. It keeps p.rate, which
// remains the best estimate until measure replaces it.
func (p *pacer) forgetMeasurements() {
	p.roundTrip = 0
	p.lookupTime = 0
	p.peakRate = 0
	p.makeProbeDue()
	p.lastUsed = time.Now()
	p.setWindow(0) // setWindow raises this to the minimum
}

// isLong reports whether the link is long: its round trip is so high that one connection may be unable to fill
// it. A sender has at most a few megabytes under way on each connection, and much less after a packet loss.
func (p *pacer) isLong() bool {
	return p.roundTrip-p.lookupTime >= longRoundTrip && p.window >= 2*minLongRequest
}

// isSpeedingUp reports whether the connections of a long link are still speeding up. Their rate grows in
// bursts, since a new connection needs several round trips for its first piece.
func (p *pacer) isSpeedingUp() bool { return time.Since(p.lastGrowth) < speedUpTrips*p.roundTrip }

// anyPriority is the lowest priority, so openBytesFrom counts all requests with it.
const anyPriority = transferv1.Priority_PRIORITY_UNSPECIFIED

// openBytesFrom returns the bytes that the requests with minPriority or a higher priority still expect.
func (p *pacer) openBytesFrom(minPriority transferv1.Priority) (n int64) {
	for _, open := range p.openBytes[minPriority:] {
		n += open
	}
	return n
}

// isIdle reports whether no request of any priority is open.
func (p *pacer) isIdle() bool { return p.openBytesFrom(anyPriority) == 0 }

func (p *pacer) probeIsDue() bool { return time.Since(p.lastProbe) > probeEvery*p.longestHorizon() }

func (p *pacer) makeProbeDue() { p.lastProbe = time.Time{} }

// hasRoom reports whether a request of size bytes may begin. It may always begin if no request of its own or a
// higher priority is open. Otherwise it must fit into the window, in which the requests of lower priorities
// count too.
func (p *pacer) hasRoom(priority transferv1.Priority, size int64) bool {
	if p.openBytesFrom(priority) == 0 {
		return true
	}
	if p.probing || p.probeIsDue() { // a probe needs the link for itself
		return false
	}
	return p.openBytesFrom(anyPriority)+size <= p.window
}

// begin returns the lease of a request for up to size bytes. If a probe is due and no request is open, the
// request becomes the probe, and gets only one block.
func (p *pacer) begin(priority transferv1.Priority, size int64) lease {
	isProbe := p.isIdle() && p.probeIsDue()
	if isProbe {
		size = min(size, blockSize)
		p.lastProbe = time.Now()
		p.probing = true
	}

	p.openBytes[priority] += size
	return lease{
		priority:      priority,
		size:          size,
		openBytes:     size,
		began:         time.Now(),
		arrivedBefore: p.arrivedBytes,
		isProbe:       isProbe,
	}
}

// recordLookup adds the time that a source has waited for its registry to the moving average, with a weight of
// a quarter.
func (p *pacer) recordLookup(took time.Duration) {
	p.lookupTime += (min(max(took, 0), maxRoundTrip) - p.lookupTime) / 4
}

// recordAnswer measures the round trip by the first answer to a request. delay is how long the source has
// deliberately held back that answer. Only a probe can raise the round trip, but any request can lower it.
func (p *pacer) recordAnswer(l *lease, delay time.Duration) {
	trip := max(time.Since(l.began)-delay, 0)
	setsRoundTrip := l.isProbe || trip < p.roundTrip
	if !l.answered && setsRoundTrip {
		p.roundTrip = min(trip, maxRoundTrip)
	}
	l.answered = true
}

// recordBytes records a message of n bytes. The last message of a request ends its lease.
func (p *pacer) recordBytes(l *lease, n int64) {
	p.arrivedBytes += n
	p.lastUsed = time.Now()
	p.recordAnswer(l, 0 /* delay */)
	if l.expired {
		p.lastOverdue = time.Now()
	}

	l.received += n
	if l.received >= l.size {
		p.measure(l)
		p.release(l)
	} else if l.isOpen() {
		l.openBytes -= n
		p.openBytes[l.priority] -= n
	}
}

// measure adapts the pacer to the rate that the link has carried during a request. That sample counts the bytes
// of all requests that have arrived since l began.
func (p *pacer) measure(l *lease) {
	took := max(time.Since(l.began), time.Microsecond)
	sample := float64(p.arrivedBytes-l.arrivedBefore) / took.Seconds()
	horizon := p.horizon(sample)
	maxWindow := p.window + maxGrowth*l.size

	// While the connections of a long link speed up, the window must stay ahead of them.
	if p.showsSpeedUp(l, sample) {
		horizon += speedUpQueueTime
		maxWindow = MaxBlob
		p.lastGrowth = time.Now()
	}
	p.updatePeakRate(sample)

	fittingWindow := int64(min(sample*horizon.Seconds(), MaxBlob))
	switch {
	case took <= horizon:
		// A quick request can only widen the window, since there may have been nothing more to request.
		p.setWindow(max(p.window, min(fittingWindow, maxWindow)))
	case l.isOpen():
		// A slow request can only narrow the window.
		p.setWindow(min(p.window, fittingWindow))
	}

	// A lease that has already ended shows nothing about the rate of the link.
	if l.isOpen() {
		p.updateRate(sample, took, horizon)
	}
}

// showsSpeedUp reports whether the sample of the rate during a request shows that the connections of a long link
// are getting faster: it is far above the earlier samples.
func (p *pacer) showsSpeedUp(l *lease, sample float64) bool {
	// The bytes of an overdue request have mostly crossed the link before the sample began, and that link is full.
	if !p.lastOverdue.Before(l.began) {
		return false
	}
	return p.isLong() && sample > speedUpMinRate && sample > speedUpGain*p.peakRate
}

// updatePeakRate moves p.peakRate towards a higher sample. It moves the whole way only if the longest horizon has
// passed since the last update, and otherwise by the fraction that has passed.
func (p *pacer) updatePeakRate(sample float64) {
	weight := min(time.Since(p.peakUpdated).Seconds()/p.longestHorizon().Seconds(), 1)
	if sample > p.peakRate {
		p.peakRate += (sample - p.peakRate) * weight
	}
	p.peakUpdated = time.Now()
}

// updateRate updates p.rate, the estimate for the users of the pacer, which has no effect on the window.
func (p *pacer) updateRate(sample float64, took, horizon time.Duration) {
	switch {
	case took > horizon/2 && sample > 0:
		// Only a request that took a good part of the horizon shows the rate of a full link.
		p.rate = int64(sample)
	case int64(sample) > 2*p.rate:
		// A quicker request can only show that the estimate is far too low. The rate is then unknown again.
		p.rate = 0
	}
}

// expire ends a lease that takes too long, and reports whether it was still open.
func (p *pacer) expire(l *lease) (wasOpen bool) {
	if !l.isOpen() {
		return false
	}

	// If no bytes have arrived at all, the round trip may have become longer. So a probe is due.
	if p.arrivedBytes == l.arrivedBefore {
		p.makeProbeDue()
	}

	p.measure(l)
	p.release(l)
	l.expired = true
	return true
}

// release ends a lease without a measurement.
func (p *pacer) release(l *lease) {
	if !l.isOpen() {
		return
	}

	p.openBytes[l.priority] -= l.openBytes
	l.openBytes = 0
	p.lastUsed = time.Now()
	if l.isProbe {
		p.probing = false
	}
}
