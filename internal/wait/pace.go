package wait

import (
	"context"
	"time"

	"golang.org/x/time/rate"
)

const (
	// minRate is the lowest limit of requests per second: to spread few requests over minutes would only be slow.
	minRate = 20
	// burst is the number of requests without a wait.
	burst = 50
)

// Pace spreads the requests of a sweep over some time, to keep the load of the registry low. When that time is over,
// or when the sweep is needed sooner, requests no longer wait. It is for one goroutine.
type Pace struct {
	limiter  *rate.Limiter
	deadline time.Time
	hurry    Notifier
	Unpaced  bool // requests no longer wait
	Requests int  // number of requests
}

// NewPace returns a pace for about some number of requests within some time. hurry ends the waits.
func NewPace(requests int, within time.Duration, hurry Notifier) *Pace {
	perSecond := max(minRate, float64(requests)/within.Seconds())
	return &Pace{
		limiter:  rate.NewLimiter(rate.Limit(perSecond), burst),
		deadline: time.Now().Add(within),
		hurry:    hurry,
	}
}

// Wait waits until n more requests may be sent. The error is that of ctx.
func (p *Pace) Wait(ctx context.Context, n int) error {
	p.Requests += n
	now := time.Now()
	p.Unpaced = p.Unpaced || now.After(p.deadline)
	if p.Unpaced {
		return ctx.Err()
	}
	delay := p.limiter.ReserveN(now, n).DelayFrom(now)
	if delay == 0 {
		return ctx.Err()
	}
	t := time.NewTimer(delay)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-p.hurry:
		p.Unpaced = true
		p.hurry.Set() // the next sweep begins now, too
	case <-t.C:
	}
	return nil
}
