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

const meterSpan = 5 * time.Second

func (m *meter) decay(now time.Time) {
	if d := now.Sub(m.lastDecay); d > 0 {
		m.rate *= math.Exp(-d.Seconds() / meterSpan.Seconds())
		m.lastDecay = now
	}
}

func (m *meter) add(n int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.decay(time.Now())
	m.rate += float64(n) / meterSpan.Seconds()
}

func (m *meter) value() int64 {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.decay(time.Now())
	return int64(m.rate)
}
