package transfer

import (
	"context"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/store"
)

// meter is a moving average of bytes per second, over about five seconds. It needs no ticker, because it
// decays when it is read.
type meter struct {
	mu   sync.Mutex
	rate float64
	last time.Time
	// A burst is a series of bytes without a pause. Its first message is not counted, because the time that
	// it took is unknown.
	began, came time.Time
	bytes       int64
	measured    float64
}

const (
	meterSpan = 5 * time.Second
	// burstPause is the pause that ends a burst, burstLeast the duration from which a burst can be measured,
	// and burstMost the duration after which a new measurement starts.
	burstPause = time.Second
	burstLeast = 200 * time.Millisecond
	burstMost  = 10 * time.Second
)

func (m *meter) decay(now time.Time) {
	if d := now.Sub(m.last); d > 0 {
		m.rate *= math.Exp(-d.Seconds() / meterSpan.Seconds())
		m.last = now
	}
}

func (m *meter) add(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	m.decay(now)
	m.rate += float64(n) / meterSpan.Seconds()
	if now.Sub(m.came) > burstPause || now.Sub(m.began) > burstMost {
		m.began, m.came, m.bytes = now, now, 0
		return
	}
	m.came = now
	m.bytes += int64(n)
	if d := now.Sub(m.began); d >= burstLeast {
		m.measured = float64(m.bytes) / d.Seconds()
	}
}

// link returns the rate of the last burst that could be measured, or 0 if there was none.
func (m *meter) link() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	return int64(m.measured)
}

func (m *meter) value() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.decay(time.Now())
	return int64(m.rate)
}

// spend waits until the limiter allows n bytes, in portions of at most its burst, so that a message may be
// larger than the burst. A nil limiter allows everything. A limiter with a burst of 0 pauses the transfer
// until the limit is raised or ctx ends.
func spend(ctx context.Context, l *rate.Limiter, n int) error {
	for l != nil && n > 0 {
		if l.Limit() == rate.Inf {
			return nil
		}
		burst := l.Burst()
		if burst <= 0 {
			if wait.For(ctx, pausePoll) != nil {
				return context.Cause(ctx)
			}
			continue
		}
		part := min(n, burst)
		if err := l.WaitN(ctx, part); err != nil {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			if part > l.Burst() {
				continue // the limit was lowered in the meantime
			}
			return err
		}
		n -= part
	}
	return nil
}

// pausePoll is how often a paused transfer checks its limit, because x/time/rate cannot wake a waiting
// goroutine.
const pausePoll = 250 * time.Millisecond

func limited(l *rate.Limiter) bool { return l != nil && l.Limit() != rate.Inf }

// requestLimit returns how many bytes one stream may request at a time: with a limit, what it allows in a
// tenth of a second, in whole pieces. A receiver can only keep a limit by requesting less. Requested content
// is sent at once, as far as the flow-control windows allow, and would be lost if the receiver stopped.
func requestLimit(l *rate.Limiter) int64 {
	if !limited(l) {
		return math.MaxInt64
	}
	pieces := min(max(int64(l.Limit())/10/store.PieceSize, 1), MaxBlob/store.PieceSize)
	return pieces * store.PieceSize
}

// credit is the part of a limit that was charged for bytes that never arrived. It is used before the limiter
// is asked again.
type credit struct{ left atomic.Int64 }

func (c *credit) spend(ctx context.Context, l *rate.Limiter, n int64) error {
	for {
		left := c.left.Load()
		use := min(left, n)
		if !c.left.CompareAndSwap(left, left-use) {
			continue
		}
		err := spend(ctx, l, int(n-use))
		if err != nil {
			c.left.Add(use)
		}
		return err
	}
}
