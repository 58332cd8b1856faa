package transfer

import (
	"math"
	"sync"
	"time"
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
