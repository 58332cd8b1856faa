package wait

import (
	"context"
	"time"

	"golang.org/x/time/rate"
)

const (
	// minRate is the lowest rate of a Pace, in requests per second. Spreading a few requests over minutes
	// would only make a sweep slow.
	minRate = 20
	// burst is the number of requests that may be sent at once without a wait.
	burst = 50
)

// Pace spreads the requests of a sweep over a period, to keep the load on the registry low. A sweep is a
// regular pass over the content of a registry. When the period is over, or when the result is needed sooner,
// requests no longer wait. A Pace is not safe for concurrent use.
type Pace struct {
	limiter  *rate.Limiter
	deadline time.Time // the end of the period
	hurry    Notifier  // ends all waits when it is set; may be nil

	// Unpaced is true if requests no longer wait. The caller may set it.
	Unpaced bool
	// Requests counts the requests. Wait adds to it, and the caller may add requests that did not wait.
	Requests int
}

// NewPace returns a Pace that spreads about the given number of requests over the period within. Setting hurry
// ends the waits. hurry may be nil.
func NewPace(requests int, within time.Duration, hurry Notifier) *Pace {
	perSecond := max(minRate, float64(requests)/within.Seconds())
	return &Pace{
		limiter:  rate.NewLimiter(rate.Limit(perSecond), burst),
		deadline: time.Now().Add(within),
		hurry:    hurry,
	}
}

// Wait waits until n more requests may be sent. It returns the error of ctx if ctx ends.
func (p *Pace) Wait(ctx context.Context, n int) error {
	p.Requests += n
	now := time.Now()
	if now.After(p.deadline) {
		p.Unpaced = true
	}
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
		// The receive has consumed the notification. Restore it, so that the next sweep also begins at once.
		p.hurry.Set()
	case <-t.C:
	}
	return nil
}
