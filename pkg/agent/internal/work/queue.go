package work

import (
	"context"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/fanout-io/fanout/internal/env"
)

// Workers is the number of refs that are processed at once. Most of them wait for content.
const Workers = 32

// ParallelSteps is the number of steps of one delivery that run at once.
const ParallelSteps = 16

// After adds k after some time. It replaces any other wait of k.
func (q *Queue) After(k Key, wait time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if t := q.timers[k]; t != nil {
		t.Stop()
		delete(q.timers, k)
	}
	if !q.stopped {
		q.waitLocked(k, wait, true, Prompted)
	}
}

const (
	backoffBase = 500 * time.Millisecond
	// BackoffMax bounds the wait after a failure of the registry.
	BackoffMax = 5 * time.Minute
	// FetchBackoffMax bounds the wait if there is no source for the content, or no root to publish through. The
	// problem may be fixed several hops away, without a notice here, and another attempt costs little.
	FetchBackoffMax = 15 * time.Second
	// PerRepository bounds the workers for one repository, so that one that hangs does not stop the others.
	PerRepository = Workers / 4
	// sweepWorkers bounds the workers for keys of the sweep, so that it neither overloads the registry nor delays
	// other keys.
	sweepWorkers = Workers / 4
)

// Key is a ref to process, or a manifest that may be a new referrer: then Digest is set, and Tag is not.
type Key struct {
	Repository, Tag, Digest string
}

// Cause is why a key is processed. If there are several, the lowest counts.
type Cause int

const (
	// Prompted means a notification, the catalog or a user.
	Prompted Cause = iota
	// SweptWhole means the sweep, which also wants the referrers to be checked.
	SweptWhole
	// Swept means the sweep, if the registry's lists show that the referrers have not changed.
	Swept
	// SweptOld means the sweep, for a known tag that is not published. There may be very many.
	SweptOld
)

// lines is the number of lines in which keys wait.
const lines = 3

// oldEvery means that one in so many keys of the sweep is a SweptOld one, even if others wait.
const oldEvery = 4

// Queue has each key at most once, gives a key to one worker at a time, and returns failed keys after a growing wait.
// A key that is added while a worker has it is processed again afterwards. Keys of the sweep come after all others,
// and get only a part of the workers.
type Queue struct {
	mu      sync.Mutex
	ready   [lines][]Key // prompted; swept; SweptOld. A key that was swept first and prompted then is in both, and counts in the first.
	queued  map[Key]Cause
	active  map[Key]Cause
	again   map[Key]Cause
	busy    map[string]int          // active keys of a repository
	sweeps  int                     // active keys that were swept
	turn    int                     // of swept keys
	held    map[string][lines][]Key // ready keys of a repository that is as busy as it may be: each done lets one go
	timers  map[Key]*waiting
	failed  map[Key]int
	wake    chan struct{}
	ended   chan struct{} // closed when work on some key ends; nil while nobody waits for that
	stopped bool
}

// waiting is the wait of a key. Hurry does not end a firm one, which somebody asked for.
type waiting struct {
	*time.Timer
	firm bool
	why  Cause
}

// NewQueue returns an empty queue.
func NewQueue() *Queue {
	return &Queue{
		queued: map[Key]Cause{}, active: map[Key]Cause{}, again: map[Key]Cause{},
		timers: map[Key]*waiting{}, failed: map[Key]int{}, busy: map[string]int{}, held: map[string][lines][]Key{},
		wake: make(chan struct{}, 1),
	}
}

// Add adds k. It ends any wait after a failure.
func (q *Queue) Add(k Key) { q.AddFor(k, Prompted) }

// Renew is Add for new work, or if a user wants another attempt: earlier failures no longer count for the wait.
func (q *Queue) Renew(k Key) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.failed, k)
	q.addLocked(k, Prompted)
}

// AddFor adds k for a cause. The sweep does not end the wait after a failure.
func (q *Queue) AddFor(k Key, why Cause) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if w := q.timers[k]; why != Prompted && w != nil {
		w.why = min(w.why, why)
		return
	}
	q.addLocked(k, why)
}

// AddUnlessWaiting is Add without ending the wait after a failure, for what is found again and again.
func (q *Queue) AddUnlessWaiting(k Key) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.timers[k] == nil {
		q.addLocked(k, Prompted)
	}
}

func (q *Queue) addLocked(k Key, why Cause) {
	if q.stopped {
		return
	}
	if t := q.timers[k]; t != nil {
		t.Stop()
		delete(q.timers, k)
	}
	if _, active := q.active[k]; active {
		if was, again := q.again[k]; !again || why < was {
			q.again[k] = why
		}
		return
	}
	was, queued := q.queued[k]
	if queued && was <= why {
		return
	}
	q.queued[k] = why
	if !queued || line(was) != line(why) {
		q.ready[line(why)] = append(q.ready[line(why)], k)
		q.signal()
	}
}

// line returns the line in which a key waits.
func line(why Cause) int {
	switch why {
	case Prompted:
		return 0
	case SweptOld:
		return 2
	}
	return 1
}

// order returns the order of the lines for the next key.
func (q *Queue) order() [lines]int {
	if q.turn%oldEvery == oldEvery-1 {
		return [lines]int{0, 2, 1}
	}
	return [lines]int{0, 1, 2}
}

func (q *Queue) signal() {
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

// Serve calls handle for each key, in a goroutine of its own and for up to limit keys at once. An empty queue thus
// costs no goroutines. handle must call Done or Postpone. Serve returns when ctx and all calls have ended.
func (q *Queue) Serve(ctx context.Context, limit int64, handle func(Key)) {
	var running sync.WaitGroup
	defer running.Wait()
	free := semaphore.NewWeighted(limit)
	for free.Acquire(ctx, 1) == nil {
		k, ok := q.Next(ctx)
		if !ok {
			return
		}
		running.Go(func() {
			defer free.Release(1)
			handle(k)
		})
	}
}

// Next waits for a key, which the caller then has. Done or Postpone must follow.
func (q *Queue) Next(ctx context.Context) (Key, bool) {
	for {
		q.mu.Lock()
		k, ok := q.takeLocked()
		if ok && len(q.ready[0])+len(q.ready[1])+len(q.ready[2]) > 0 {
			q.signal()
		}
		q.mu.Unlock()
		if ok {
			return k, true
		}
		select {
		case <-ctx.Done():
			return Key{}, false
		case <-q.wake:
		}
	}
}

func (q *Queue) takeLocked() (Key, bool) {
	for _, l := range q.order() {
		for len(q.ready[l]) > 0 && (l == 0 || q.sweeps < sweepWorkers) {
			k := q.ready[l][0]
			q.ready[l] = q.ready[l][1:]
			why, queued := q.queued[k]
			if !queued || line(why) != l {
				continue // it went by the other line
			}
			if q.busy[k.Repository] >= PerRepository {
				held := q.held[k.Repository]
				held[l] = append(held[l], k)
				q.held[k.Repository] = held
				continue
			}
			delete(q.queued, k)
			q.active[k] = why
			q.busy[k.Repository]++
			if l > 0 {
				q.sweeps++
				q.turn++
			}
			return k, true
		}
	}
	return Key{}, false
}

// Take waits until no worker has k, and takes it for a caller that is not a worker. Done must follow. If k is queued,
// it is processed afterwards.
func (q *Queue) Take(ctx context.Context, k Key) error {
	for {
		q.mu.Lock()
		_, active := q.active[k]
		if !active {
			if why, queued := q.queued[k]; queued {
				delete(q.queued, k)
				q.again[k] = why
			}
			q.active[k] = Prompted
			q.busy[k.Repository]++
			q.mu.Unlock()
			return nil
		}
		if q.ended == nil {
			q.ended = make(chan struct{})
		}
		ended := q.ended
		q.mu.Unlock()
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-ended:
		}
	}
}

// Cause returns why k is processed.
func (q *Queue) Cause(k Key) Cause {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.active[k]
}

// Failures returns the number of failures of k in a row.
func (q *Queue) Failures(k Key) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.failed[k]
}

// Delay returns the wait after some number of failures: doubled each time up to a limit, with jitter. It is always a
// little more than what the registry asked for, since the failed request may not have been the last one of the
// attempt.
func Delay(e *env.Env, failures int, atMost, atLeast time.Duration) time.Duration {
	d := atMost
	if failures < 10 {
		d = min(backoffBase<<failures, atMost)
	}
	d = e.Between(d/2, d)
	if atLeast > 0 {
		atLeast += e.Between(atLeast/20, atLeast/10)
	}
	return max(d, atLeast)
}

// Done returns k. A wait above zero means that the work failed, and is repeated after that time or when Hurry is
// called.
func (q *Queue) Done(k Key, wait time.Duration) { q.end(k, wait, false) }

// Postpone returns k after a failure, if the work must not be repeated before some time.
func (q *Queue) Postpone(k Key, wait time.Duration) { q.end(k, wait, true) }

func (q *Queue) end(k Key, wait time.Duration, firm bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	why := q.active[k]
	delete(q.active, k)
	if q.ended != nil {
		close(q.ended)
		q.ended = nil
	}
	if line(why) > 0 {
		q.sweeps--
	}
	q.release(k.Repository)
	again, added := q.again[k]
	delete(q.again, k)
	if wait > 0 {
		q.failed[k]++
	} else {
		delete(q.failed, k)
	}
	switch {
	case q.stopped:
	case added:
		if wait > 0 {
			again = min(again, why) // what was asked for first is still to be done
		}
		q.addLocked(k, again)
	case wait > 0:
		q.waitLocked(k, wait, firm, why)
	}
	if line(why) > 0 && len(q.ready[1])+len(q.ready[2]) > 0 {
		q.signal()
	}
}

func (q *Queue) waitLocked(k Key, wait time.Duration, firm bool, why Cause) {
	w := &waiting{firm: firm, why: why}
	w.Timer = time.AfterFunc(wait, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		if q.timers[k] == w {
			q.addLocked(k, w.why)
		}
	})
	q.timers[k] = w
}

// Hurry ends the waits of failed keys, because what made them fail may be over. Earlier failures no longer count.
func (q *Queue) Hurry() {
	q.mu.Lock()
	defer q.mu.Unlock()
	clear(q.failed)
	for k, w := range q.timers {
		if !w.firm {
			q.addLocked(k, w.why)
		}
	}
}

// release frees a worker of a repository for the next key that was held back. q.mu is held.
func (q *Queue) release(repository string) {
	if q.busy[repository]--; q.busy[repository] <= 0 {
		delete(q.busy, repository)
	}
	held := q.held[repository]
	for l := range held {
		for len(held[l]) > 0 {
			k := held[l][0]
			held[l] = held[l][1:]
			if why, queued := q.queued[k]; !queued || line(why) != l {
				continue // it went by the other line
			}
			q.held[repository] = held
			q.ready[l] = append(q.ready[l], k)
			q.signal()
			return
		}
	}
	delete(q.held, repository)
}

// Later adds k after some time, unless it is queued or waits already.
func (q *Queue) Later(k Key, wait time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	_, queued := q.queued[k]
	_, again := q.again[k]
	if !q.stopped && q.timers[k] == nil && !queued && !again {
		q.waitLocked(k, wait, true, Prompted)
	}
}

// Stop ends all waits. Keys that are added later are dropped.
func (q *Queue) Stop() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.stopped = true
	for k, t := range q.timers {
		t.Stop()
		delete(q.timers, k)
	}
}

// Idle reports whether no key is queued, processed or waiting.
func (q *Queue) Idle() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.queued)+len(q.active)+len(q.timers) == 0
}

// HasSwept reports whether a key that the sweep added for a record is queued or processed.
func (q *Queue) HasSwept() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, keys := range []map[Key]Cause{q.active, q.queued, q.again} {
		for _, why := range keys {
			if why == Swept || why == SweptWhole {
				return true
			}
		}
	}
	return false
}
