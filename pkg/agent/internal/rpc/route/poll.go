package route

import (
	"context"
	"errors"
	"sync"
	"time"
)

const (
	// maxConcurrentAsks bounds the number of sites that one poll asks at the same time.
	maxConcurrentAsks = 512
	// minGrace is the minimum time that a poll waits for its last sites.
	minGrace = 200 * time.Millisecond
)

// Poller asks many sites the same kind of question while a person waits. The zero value is ready to use.
//
// Among hundreds of sites, one often hangs. So a poll does not wait for the last 10 % for long. For example, if 90 %
// of the sites have answered after one second, it usually gives the others one more second.
//
// The calls to the remaining sites continue. A site that answers late is only slow, so the Poller records its
// latency, and the next poll waits longer for that site.
type Poller struct {
	mu sync.Mutex
	// latencies maps each site to the time that its last answer took.
	latencies map[string]time.Duration
}

// Answer is the result of a poll for one site. It is the zero value if the poll returned before the site
// answered.
type Answer[R any] struct {
	Value R
	Err   error
	Done  bool // whether the call to the site has ended
}

// Poll calls ask concurrently with the index of each site, and returns the answers in the order of sites.
// timeout bounds each call.
//
// Poll returns at the latest when ctx ends, and then cancels all calls. If it returns earlier, calls of ask
// may still be running afterwards.
func Poll[R any](
	ctx context.Context, poller *Poller, sites []string, timeout time.Duration, ask func(context.Context, int) (R, error),
) []Answer[R] {
	type result struct {
		Answer[R]
		index int // in sites
	}

	began := time.Now()
	results := make(chan result, len(sites))
	slots := make(chan struct{}, maxConcurrentAsks)

	// The calls outlive the poll, so that the latency of slow sites is measured. They are canceled only if ctx
	// has ended by the time the poll returns.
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
			results <- result{Answer: Answer[R]{Value: value, Err: err, Done: true}, index: i}
		}()
	}

	answers := make([]Answer[R], len(sites))
	// graceEnd and waitEnd are offsets from began. graceEnd is set when 90 % of the sites have answered.
	var graceEnd time.Duration
	for numPending := len(sites); numPending > 0; numPending-- {
		var waitOver <-chan time.Time
		if numPending <= len(sites)/10 {
			if graceEnd == 0 {
				graceEnd = time.Since(began) + max(time.Since(began), minGrace)
			}

			// A site may have been slow the last time, too. So wait for at least twice the last latency of
			// each pending site.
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
			answers[r.index] = r.Answer
		case <-waitOver:
			return answers
		case <-ctx.Done():
			return answers
		}
	}
	return answers
}

// recordLatency stores how long a site took to answer. If the site did not answer, it removes the stored
// latency instead.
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

// lastLatency returns how long the last answer of a site took, or 0 if none is recorded.
func (p *Poller) lastLatency(site string) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.latencies[site]
}
