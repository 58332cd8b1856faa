package wait

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestPaceSpreadsQuestionsAndEndsInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hurry := NewNotifier()
		spent := func(p *Pace, n int) time.Duration {
			begin := time.Now()
			for range n {
				if err := p.Wait(t.Context(), 1); err != nil {
					t.Fatal(err)
				}
			}
			return time.Since(begin)
		}
		const within = 150 * time.Second
		if d := spent(NewPace(10_000, within, hurry), 10_000); d < within*9/10 || d > within {
			t.Errorf("10,000 questions were spread over %s", d)
		}
		// There are ten times as many as expected.
		if d := spent(NewPace(1_000, within, hurry), 10_000); d > within+time.Second {
			t.Errorf("a sweep that was longer than expected took %s", d)
		}
		if d := spent(NewPace(40, within, hurry), 40); d != 0 {
			t.Errorf("few questions waited %s", d)
		}
		p := NewPace(10_000, within, hurry)
		spent(p, 5000)
		hurry.Set()
		if d := spent(p, 5000); d > time.Second {
			t.Errorf("5,000 questions took %s after something happened", d)
		}
		select {
		case <-hurry:
		default:
			t.Error("an earlier request for a sweep is forgotten")
		}
	})
}
