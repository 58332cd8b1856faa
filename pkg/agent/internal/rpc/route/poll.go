package route

import (
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// askedAtOnce bounds the sites that one poll asks at the same time.
	askedAtOnce = 512
	// minGrace is the minimum time that a poll waits for its last sites.
	minGrace = 200 * time.Millisecond
)

// Poller asks many sites the same kind of question for a person who waits. The zero value is ready.
//
// Among hundreds of sites, one often hangs. So when nine in ten have answered, a poll waits for the same time once more,
// and then returns without them. Their questions stay open. A site that answers after all is slow, not gone, and the
// next poll waits for it.
type Poller struct {
	mu   sync.Mutex
	took map[string]time.Duration // by site, for its last answer
}

// Answer is the result of a poll for one site. It is zero if the poll has not waited for it.
type Answer[R any] struct {
	Value R
	Err   error
	Done  bool
}

// Poll calls ask with the index of each site, and with a timeout. It returns when ctx ends at the latest, which ends
// all questions. Otherwise ask may still be running afterwards.
func Poll[R any](
	ctx context.Context, p *Poller, sites []string, timeout time.Duration, ask func(context.Context, int) (R, error),
) []Answer[R] {
	type result struct {
		Answer[R]
		at int
	}
	began := time.Now()
	results := make(chan result, len(sites))
	slots := make(chan struct{}, askedAtOnce)
	asking, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer func() {
		if ctx.Err() != nil {
			cancel()
		}
	}()
	for i, site := range sites {
		go func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			ctx, cancel := context.WithTimeout(asking, timeout)
			defer cancel()
			asked := time.Now()
			value, err := ask(ctx, i)
			if !errors.Is(ctx.Err(), context.Canceled) {
				p.note(site, time.Since(asked), err == nil)
			}
			results <- result{Answer[R]{value, err, true}, i}
		}()
	}
	answers := make([]Answer[R], len(sites))
	var enough time.Duration // when nine in ten had answered, plus the grace
	for left := len(sites); left > 0; left-- {
		var late <-chan time.Time
		if left <= len(sites)/10 {
			if enough == 0 {
				enough = time.Since(began) + max(time.Since(began), minGrace)
			}
			until := enough
			for i, site := range sites {
				if !answers[i].Done {
					until = max(until, 2*p.usual(site))
				}
			}
			late = time.After(until - time.Since(began))
		}
		select {
		case r := <-results:
			answers[r.at] = r.Answer
		case <-late:
			return answers
		case <-ctx.Done():
			return answers
		}
	}
	return answers
}

// note remembers how long a site took to answer, or forgets it if the site failed.
func (p *Poller) note(site string, took time.Duration, answered bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.took == nil {
		p.took = map[string]time.Duration{}
	}
	p.took[site] = took
	if !answered {
		delete(p.took, site)
	}
}

func (p *Poller) usual(site string) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.took[site]
}
