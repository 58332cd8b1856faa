package route

import (
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// maxConcurrentAsks bounds the sites that one poll asks at the same time.
	maxConcurrentAsks = 512
	// minGrace is the minimum time that a poll waits for its last sites.
	minGrace = 200 * time.Millisecond
)

// Poller asks many sites the same kind of question for a person who waits. The zero value is ready.
//
// Among hundreds of sites, one often hangs. So when nine in ten have answered, a poll waits for the same time once more,
// and then returns without them. Their questions stay open. A site that answers after all is slow, not gone, and the
// next poll waits for it.
type Poller struct {
	mu        sync.Mutex
	latencies map[string]time.Duration // by site, for its last answer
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
	ctx context.Context, poller *Poller, sites []string, timeout time.Duration, ask func(context.Context, int) (R, error),
) []Answer[R] {
	type result struct {
		Answer[R]
		at int
	}
	began := time.Now()
	results := make(chan result, len(sites))
	slots := make(chan struct{}, maxConcurrentAsks)
	askCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer func() {
		if ctx.Err() != nil {
			cancel()
		}
	}()
	for i, site := range sites {
		go func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			ctx, cancel := context.WithTimeout(askCtx, timeout)
			defer cancel()
			askedAt := time.Now()
			value, err := ask(ctx, i)
			if !errors.Is(ctx.Err(), context.Canceled) {
				poller.recordLatency(site, time.Since(askedAt), err == nil)
			}
			results <- result{Answer[R]{value, err, true}, i}
		}()
	}
	answers := make([]Answer[R], len(sites))
	var graceEnd time.Duration // when nine in ten had answered, plus the grace
	for numPending := len(sites); numPending > 0; numPending-- {
		var waitOver <-chan time.Time
		if numPending <= len(sites)/10 {
			if graceEnd == 0 {
				graceEnd = time.Since(began) + max(time.Since(began), minGrace)
			}
			waitEnd := graceEnd
			for i, site := range sites {
				if !answers[i].Done {
					waitEnd = max(waitEnd, 2*poller.lastLatency(site))
				}
			}
			waitOver = time.After(waitEnd - time.Since(began))
		}
		select {
		case r := <-results:
			answers[r.at] = r.Answer
		case <-waitOver:
			return answers
		case <-ctx.Done():
			return answers
		}
	}
	return answers
}

// recordLatency remembers how long a site took to answer, or forgets it if the site failed.
func (p *Poller) recordLatency(site string, latency time.Duration, answered bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.latencies == nil {
		p.latencies = map[string]time.Duration{}
	}
	p.latencies[site] = latency
	if !answered {
		delete(p.latencies, site)
	}
}

func (p *Poller) lastLatency(site string) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.latencies[site]
}
