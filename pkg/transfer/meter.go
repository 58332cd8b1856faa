package transfer

import (
	"math"
	"sync"
	"time"
)

// meter is a moving average of bytes per second, over about five seconds. It needs no ticker, because it
// decays when it is read.
type meter struct {
	mu        sync.Mutex
	rate      float64
	lastDecay time.Time
}

// meterSpan is the time constant of a meter: after this time, bytes count only 1/e as much.
const meterSpan = 5 * time.Second

// decay lowers the rate for the time that has passed since the last call. The caller holds m.mu.
func (m *meter) decay(now time.Time) {
	if d := now.Sub(m.lastDecay); d > 0 {
		m.rate *= math.Exp(-d.Seconds() / meterSpan.Seconds())
		m.lastDecay = now
	}
}

// add records n bytes.
func (m *meter) add(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.decay(time.Now())
	m.rate += float64(n) / meterSpan.Seconds()
}

// value returns the current average in bytes per second.
func (m *meter) value() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.decay(time.Now())
	return int64(m.rate)
}
