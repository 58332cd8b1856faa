package transfer

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestMeasure(t *testing.T) {
	const mb = 1e6
	steady := func(perSecond float64) func(time.Duration) float64 {
		return func(time.Duration) float64 { return perSecond }
	}
	// A connection over a long link doubles its rate with each round trip.
	speedingUp := func(after time.Duration) float64 {
		return min(20e3*float64(int64(1)<<min(after/(160*time.Millisecond), 20)), 50*mb)
	}
	stalls := func(after time.Duration) float64 {
		switch {
		case after < 8*time.Second:
			return 2.5 * mb
		case after < 8500*time.Millisecond:
			return 0
		}
		return 12.5 * mb
	}
	for name, c := range map[string]struct {
		known       int64
		trip, lasts time.Duration
		rate        func(after time.Duration) float64
		grows       time.Duration // for how long the pacer sees the rate grow
		completes   bool          // the blob
		least, most int64
	}{
		"a first download":             {lasts: time.Second, rate: steady(2 * mb), least: 1.9 * mb, most: 2.1 * mb},
		"too short to tell":            {lasts: minSampleTime / 2, rate: steady(2 * mb)},
		"a short, fast download":       {known: mb, lasts: time.Second, rate: steady(2 * mb), least: 1.9 * mb, most: 2.1 * mb},
		"a short, slow download":       {known: 10 * mb, lasts: time.Second, rate: steady(2 * mb), least: 10 * mb, most: 10 * mb},
		"a long, slow download":        {known: 10 * mb, lasts: 4 * time.Second, rate: steady(2 * mb), least: 1.9 * mb, most: 2.1 * mb},
		"a burst after a stall":        {lasts: 8620 * time.Millisecond, rate: stalls, least: 2.4 * mb, most: 2.7 * mb},
		"a connection that speeds up":  {trip: 160 * time.Millisecond, lasts: 1700 * time.Millisecond, rate: speedingUp},
		"a connection that has a rate": {trip: 160 * time.Millisecond, lasts: 3 * time.Second, rate: speedingUp, least: 40 * mb, most: 51 * mb},
		"new connections have brought nothing yet": {
			trip: 160 * time.Millisecond, lasts: 2 * time.Second, rate: steady(mb), grows: 1500 * time.Millisecond,
		},
		"a rate that still grows corrects a lower one": {
			known: mb, trip: 160 * time.Millisecond, lasts: time.Second, rate: steady(9 * mb), grows: time.Second, least: 8 * mb, most: 10 * mb,
		},
		"a blob ends within ten round trips": {
			trip: 600 * time.Millisecond, lasts: 3 * time.Second, rate: steady(mb), completes: true, least: 0.9 * mb, most: 1.1 * mb,
		},
		"a blob ends while its connection speeds up": {
			trip: 160 * time.Millisecond, lasts: 1700 * time.Millisecond, rate: speedingUp, completes: true, least: mb, most: 5 * mb,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &scheduler{measuredRate: c.known, measuredAt: time.Now()}
				s.pacer.roundTrip, s.pacer.window = c.trip, mb
				var m sample
				const tick = 10 * time.Millisecond
				for after := time.Duration(0); after < c.lasts; after += tick {
					time.Sleep(tick)
					n := int64(c.rate(after) * tick.Seconds())
					s.pacer.arrivedBytes += n
					if after < c.grows {
						s.pacer.lastGrowth = time.Now()
					}
					s.measure(&m, n, c.completes && after+tick >= c.lasts)
				}
				if got := s.knownCapacity(); got < c.least || got > c.most {
					t.Errorf("measured %d bytes per second, want %d to %d", got, c.least, c.most)
				}
			})
		})
	}
}
