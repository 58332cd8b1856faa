package transfer

import (
	"testing"
	"testing/synctest"
	"time"
)

// A message counts when its last byte arrives. So the answer to an overdue request can make a full link look twice as
// fast. If that counted as a speed-up, pushes would fill the link for many seconds, and a client's pull would wait.
func TestPacer_OverdueAnswerIsNoSpeedUp(t *testing.T) {
	const rate, size = 128 << 10, 64 << 10

	for _, isOverdue := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			p := pacer{window: 2 * rate, roundTrip: 150 * time.Millisecond, peakRate: rate, lastProbe: time.Now()}
			first := p.begin(push, size)
			if isOverdue {
				p.arrivedBytes += 4 * rate // the answers to other requests
				time.Sleep(p.requestTimeout())
				p.expire(&first)
			}

			second := p.begin(push, size)
			time.Sleep(500 * time.Millisecond)
			p.recordBytes(&first, size)
			p.recordBytes(&second, size)

			if isWide := p.window > 5*rate; isWide == isOverdue {
				t.Errorf("overdue: %t, and the window holds %d seconds of the link", isOverdue, p.window/rate)
			}
		})
	}
}
