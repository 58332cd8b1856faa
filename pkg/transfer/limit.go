package transfer

import (
	"math"
	"math/bits"
	"time"

	"golang.org/x/time/rate"

	"github.com/fanout-io/fanout/pkg/store"
)

// Budget is the rate that a link may carry now. The zero value has no limit.
type Budget struct {
	// Limited is false if there is no limit.
	Limited bool
	// Rate is in bytes per second on the wire, with the headers of all protocols. At 0 no content passes.
	Rate int64
	// UrgentExceeds means that the rate does not apply to urgent content.
	UrgentExceeds bool
	// Stop is the error with which content is refused at a rate of 0. If it is not set, the content waits.
	Stop StoppedError
}

// payloadShare is the fraction of the bytes on the wire that is content, if packets have 1,500 bytes.
const payloadShare = 0.96

// limit is a rate limit that works with debt. Bytes are charged to it at once, and the next request may go
// only when time has paid off that debt. Nobody waits inside the Limiter, so the scheduler decides who goes
// next.
//
// A nil Limiter allows everything, and a Limiter with a burst of 0 allows nothing.
type limit struct{ *rate.Limiter }

// limit returns the limit for the content under a budget. Its burst is the bytes of a tenth of a second.
func (b Budget) limit() limit {
	if !b.Limited {
		return limit{}
	}
	perSecond := float64(b.Rate) * payloadShare
	return limit{rate.NewLimiter(rate.Limit(perSecond), int(math.Ceil(perSecond/10)))}
}

// applies reports whether l limits anything.
func (l limit) applies() bool { return l.Limiter != nil && l.Limit() != rate.Inf }

// never is the delay of a limit that allows nothing.
const never = time.Duration(math.MaxInt64)

// delay returns how long it takes until all bytes that were charged are paid off.
func (l limit) delay(now time.Time) time.Duration {
	if !l.applies() {
		return 0
	}
	if l.Burst() <= 0 || l.Limit() <= 0 {
		return never
	}

	debt := max(-l.TokensAt(now), 0)
	seconds := debt / float64(l.Limit())
	return time.Duration(math.Ceil(seconds * float64(time.Second)))
}

// charge counts n bytes against the limit. A negative n refunds bytes that were charged but never arrived.
func (l limit) charge(now time.Time, n int64) {
	// A rate.Limiter accepts at most its burst in one reservation, so a large n takes several. A refund is one
	// negative reservation. The rate may change at any time, so each iteration checks the limit again.
	for n != 0 && l.applies() && l.Burst() > 0 {
		part := min(n, int64(l.Burst()))
		l.ReserveN(now, int(part))
		n -= part
	}
}

// minLimitedRequest is the smallest size to which a limit cuts a request.
const minLimitedRequest = 4 * blockSize

// requestSize returns how many bytes to request at a time, as a power of two. A receiver can keep a limit only
// by requesting less, since requested content arrives at the full speed of the link.
func (l limit) requestSize() int64 {
	if !l.applies() {
		return MaxBlob
	}

	// A request has the bytes of half a second, but at most one piece (256 KiB). If the limit allows more than
	// a piece in a tenth of a second, a request has that many bytes instead.
	perSecond := int64(min(l.Limit(), MaxBlob))
	size := min(perSecond/2, store.PieceSize)
	size = max(size, perSecond/10)
	return roundDownToPowerOfTwo(max(size, minLimitedRequest))
}

// roundDownToPowerOfTwo returns the largest power of two that is at most n, which must be positive.
func roundDownToPowerOfTwo(n int64) int64 { return 1 << (bits.Len64(uint64(n)) - 1) }
