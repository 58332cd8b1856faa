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

// indexedAnswer is an Answer with the index of its site in the poll.
type indexedAnswer[R any] struct {
	Answer[R]
	index int
}

// Poll calls ask concurrently with the index of each site, and returns the answers in the order of sites.
// timeout bounds each call.
//
// Poll returns at the latest when ctx ends, and then cancels all calls. If it returns earlier, calls of ask
// may still be running afterwards.
func Poll[R any](
	ctx context.Context, poller *Poller, sites []string, timeout time.Duration, ask func(context.Context, int) (R, error),
) []Answer[R] {
	began := time.Now()
	results := make(chan indexedAnswer[R], len(sites))
	slots := make(chan struct{}, maxConcurrentAsks)

	// The calls outlive the poll, so that the latency of slow sites is measured. They are canceled only if ctx
	// has ended by the time the poll returns.
	allCallsCtx, cancelAllCalls := context.WithCancel(context.WithoutCancel(ctx))
	defer func() {
		if ctx.Err() != nil {
			cancelAllCalls()
		}
	}()

	for i, site := range sites {
		go func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			callCtx, cancel := context.WithTimeout(allCallsCtx, timeout)
			defer cancel()

			askedAt := time.Now()
			value, err := ask(callCtx, i)
			// A canceled call says nothing about the site's latency.
			if !errors.Is(callCtx.Err(), context.Canceled) {
				poller.recordLatency(site, time.Since(askedAt), err == nil)
			}
			results <- indexedAnswer[R]{Answer: Answer[R]{Value: value, Err: err, Done: true}, index: i}
		}()
	}
	return collectAnswers(ctx, poller, sites, began, results)
}

// collectAnswers receives the results of a poll until all sites have answered, the wait for the last 10 % is
// over, or ctx ends.
func collectAnswers[R any](
	ctx context.Context, poller *Poller, sites []string, began time.Time, results <-chan indexedAnswer[R],
) []Answer[R] {
	answers := make([]Answer[R], len(sites))
	numPending := len(sites)

	// Wait without a limit for the first 90 %.
	for ; numPending > len(sites)/10; numPending-- {
		select {
		case r := <-results:
			answers[r.index] = r.Answer
		case <-ctx.Done():
			return answers
		}
	}

	// The others get as much time again. A site that was slow the last time gets twice its last latency, if
	// that is more. Both limits count from began.
	elapsed := time.Since(began)
	usualLimit := elapsed + max(elapsed, minGrace)
	for ; numPending > 0; numPending-- {
		limit := max(usualLimit, 2*slowestPending(poller, sites, answers))
		select {
		case r := <-results:
			answers[r.index] = r.Answer
		case <-time.After(limit - time.Since(began)):
			return answers
		case <-ctx.Done():
			return answers
		}
	}
	return answers
}

// slowestPending returns the highest recorded latency among the sites that have not answered yet.
func slowestPending[R any](poller *Poller, sites []string, answers []Answer[R]) (latency time.Duration) {
	for i, site := range sites {
		if !answers[i].Done {
			latency = max(latency, poller.lastLatency(site))
		}
	}
	return latency
}

// recordLatency stores how long a site took to answer. If the site did not answer, it removes the stored
// latency instead.
func (p *Poller) recordLatency(site string, latency time.Duration, answered bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if !answered {
		delete(p.latencies, site)
		return
	}
	if p.latencies == nil {
		p.latencies = map[string]time.Duration{}
	}
	p.latencies[site] = latency
}

// lastLatency returns how long the last answer of a site took, or 0 if none is recorded.
func (p *Poller) lastLatency(site string) time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.latencies[site]
}
