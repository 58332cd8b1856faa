package wait

import (
	"context"
	"time"

	"golang.org/x/time/rate"
)

const (
	// sweepRate is the lowest limit of requests per second: to spread few requests over minutes would only be slow.
	sweepRate = 20
	// sweepBurst is the number of requests without a wait.
	sweepBurst = 50
)

// Pace spreads the requests of a sweep over some time, to keep the load of the registry low. When that time is over,
// or when the sweep is needed sooner, requests no longer wait. It is for one goroutine.
type Pace struct {
	limit  *rate.Limiter
	until  time.Time
	hurry  Notifier
	Rushed bool // requests no longer wait
	Asked  int  // number of requests
}

// NewPace returns a pace for about some number of requests within some time. hurry ends the waits.
func NewPace(questions int, within time.Duration, hurry Notifier) *Pace {
	perSecond := max(sweepRate, float64(questions)/within.Seconds())
	return &Pace{
		limit: rate.NewLimiter(rate.Limit(perSecond), sweepBurst),
		until: time.Now().Add(within),
		hurry: hurry,
	}
}

// Wait waits until n more requests may be sent. The error is that of ctx.
func (p *Pace) Wait(ctx context.Context, n int) error {
	p.Asked += n
	now := time.Now()
	p.Rushed = p.Rushed || now.After(p.until)
	if p.Rushed {
		return ctx.Err()
	}
	d := p.limit.ReserveN(now, n).DelayFrom(now)
	if d == 0 {
		return ctx.Err()
	}
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-p.hurry:
		p.Rushed = true
		p.hurry.Set() // the next sweep begins now, too
	case <-t.C:
	}
	return nil
}
