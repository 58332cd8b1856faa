package queue

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/env"
)

// Workers is the number of keys of one priority that are processed at once, besides those that fetch content.
const Workers = 32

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
	// RefusalPause is the mean time between two checks of old refs whose pull the registry refuses, however many there are.
	RefusalPause = 100 * time.Millisecond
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

// Queue has each key at most once, gives a key to one worker at a time, and returns failed keys after a growing wait.
// A key that is added while a worker has it is processed again afterwards. lines.go says which key is next.
type Queue struct {
	// Backlog is the number of keys at which the queue is full: see backlog.go.
	Backlog int
	// InLine returns the number of refs whose tags are put in order. They leave the queue while they wait for older
	// ones, and can fill it all the same. It is called without any lock.
	InLine func() int

	mu       sync.Mutex
	lines    lines
	queued   map[Key]entry
	active   map[Key]entry
	again    map[Key]Cause
	unranked map[Key]bool // prompted keys whose priority is not known yet
	priority func(Key) transferv1.Priority
	timers   map[Key]*waiting
	failed   map[Key]int
	wake     chan struct{}
	ended    chan struct{} // closed when work on some key ends; nil while nobody waits for that
	parking  parking
	stopped  bool
	admitted time.Time // see Admits
}

// waiting is the wait of a key. Hurry does not end a firm one, which somebody asked for.
type waiting struct {
	*time.Timer
	firm   bool
	parked transferv1.Priority // of a parked key, else 0: see park.go
	why    Cause
}

// NewQueue returns an empty queue.
func NewQueue() *Queue {
	return &Queue{
		Backlog: defaultBacklog, InLine: func() int { return 0 },
		lines: newLines(), queued: map[Key]entry{}, active: map[Key]entry{}, again: map[Key]Cause{},
		unranked: map[Key]bool{}, timers: map[Key]*waiting{}, failed: map[Key]int{}, wake: make(chan struct{}, 1),
	}
}

// Prioritize sets the function that gives prompted keys their priority. It is called without any lock.
func (q *Queue) Prioritize(priority func(Key) transferv1.Priority) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.priority = priority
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
	e, queued := q.queued[k]
	if queued && why != Prompted && e.why <= why {
		return
	}
	if !queued {
		e = entry{key: k, ticket: q.lines.nextTicket()}
	}
	if e.why = why; why == Prompted {
		q.unranked[k] = true
	}
	q.enqueue(e, lineFor(why))
}

// enqueue puts a key into a line, and takes it out of any other.
func (q *Queue) enqueue(e entry, l line) {
	q.dequeue(e.key)
	e.line = l
	q.queued[e.key] = e
	q.lines.add(e)
	q.signal()
}

func (q *Queue) dequeue(k Key) {
	if e, queued := q.queued[k]; queued {
		delete(q.queued, k)
		q.lines.remove(e)
	}
}

func (q *Queue) signal() {
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

// Serve calls handle for each key, in a goroutine of its own and for up to limit keys of a priority at once. An empty
// queue thus costs no goroutines. handle must call Done, Postpone, AwaitPlace or Park. Serve returns when ctx and all
// calls have ended.
func (q *Queue) Serve(ctx context.Context, limit int, handle func(Key)) {
	q.mu.Lock()
	q.lines.workers = limit
	q.mu.Unlock()
	var running sync.WaitGroup
	defer running.Wait()
	for ctx.Err() == nil {
		if k, ok := q.Next(ctx); ok {
			running.Go(func() { handle(k) })
		}
	}
}

// Next waits for a key, which the caller then has. Done or Postpone must follow.
func (q *Queue) Next(ctx context.Context) (Key, bool) {
	for {
		q.rank()
		q.mu.Lock()
		e, ok := q.lines.take()
		if ok {
			delete(q.queued, e.key)
			q.active[e.key] = e
			q.signal()
		}
		q.mu.Unlock()
		if ok {
			return e.key, true
		}
		select {
		case <-ctx.Done():
			return Key{}, false
		case <-q.wake:
		}
	}
}

// rank moves newly prompted keys to the line of their priority. Add can't do that, since its callers hold locks.
func (q *Queue) rank() {
	q.mu.Lock()
	keys, priority := slices.Collect(maps.Keys(q.unranked)), q.priority
	if len(keys) > 0 {
		q.unranked = map[Key]bool{}
	}
	q.mu.Unlock()
	if priority == nil {
		return
	}
	for _, k := range keys {
		l := line{priority: priority(k)}
		q.mu.Lock()
		if e, queued := q.queued[k]; queued && e.why == Prompted && e.line.size == 0 && e.line != l {
			q.enqueue(e, l)
		}
		q.mu.Unlock()
	}
}

// Take waits until no worker has k, and takes it for a caller that is not a worker. Done must follow. If k is queued,
// it is processed afterwards.
func (q *Queue) Take(ctx context.Context, k Key) error {
	for {
		q.mu.Lock()
		_, active := q.active[k]
		if !active {
			if e, queued := q.queued[k]; queued {
				q.dequeue(k)
				q.again[k] = e.why
			}
			q.active[k] = entry{key: k, line: noLine}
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
	return q.active[k].why
}

// Failures returns the number of failures of k in a row.
func (q *Queue) Failures(k Key) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.failed[k]
}

// Waiting returns the number of keys that wait for their next attempt.
func (q *Queue) Waiting() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.timers)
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
	why := q.release(k).why
	if k == q.parking.probe {
		q.unpark()
	}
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

// release takes a key from its worker, and returns its entry.
func (q *Queue) release(k Key) entry {
	e, active := q.active[k]
	delete(q.active, k)
	if active {
		q.lines.leave(e)
	}
	if q.ended != nil {
		close(q.ended)
		q.ended = nil
	}
	q.signal()
	return e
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
	q.parking.stop()
	for k, t := range q.timers {
		t.Stop()
		delete(q.timers, k)
	}
}

// Idle reports whether no key is queued, processed or waiting.
func (q *Queue) Idle() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.lenLocked() == 0
}

// HasSwept reports whether a key that the sweep added for a record is queued or processed.
func (q *Queue) HasSwept() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	swept := func(why Cause) bool { return why == Swept || why == SweptWhole }
	for _, keys := range []map[Key]entry{q.active, q.queued} {
		for _, e := range keys {
			if swept(e.why) {
				return true
			}
		}
	}
	return slices.ContainsFunc(slices.Collect(maps.Values(q.again)), swept)
}
