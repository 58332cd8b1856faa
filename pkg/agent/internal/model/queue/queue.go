package queue

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Workers is the number of keys of one priority that are processed at once, besides those that fetch content.
const Workers = 32

const (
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

// Queue has each key at most once, and gives it to one worker at a time. A key that is added while a worker has it is
// processed again afterwards.
type Queue struct {
	// Backlog is the number of keys at which the queue is full: see backlog.go.
	Backlog int

	mu           sync.Mutex
	lanes        lanes
	queued       map[Key]entry
	active       map[Key]entry
	readded      map[Key]Cause
	unranked     map[Key]bool // prompted keys whose priority is not known yet
	waits        map[Key]*waiter
	waiters      map[Event]map[Key]*waiter // waits, by each single event
	failures     map[Key]int
	wake         chan struct{}
	released     chan struct{} // closed when work on some key ends; nil while nobody waits for that
	link         linkProbes
	registry     slowStart
	stopped      bool
	lastAdmitted time.Time // see Admits
}

// NewQueue returns an empty queue.
func NewQueue() *Queue {
	return &Queue{
		Backlog:  defaultBacklog,
		lanes:    newLanes(),
		wake:     make(chan struct{}, 1),
		queued:   map[Key]entry{},
		active:   map[Key]entry{},
		readded:  map[Key]Cause{},
		unranked: map[Key]bool{},
		waits:    map[Key]*waiter{},
		waiters:  map[Event]map[Key]*waiter{},
		failures: map[Key]int{},
	}
}

// Add adds k. It ends any wait.
func (q *Queue) Add(k Key) { q.AddFor(k, Prompted) }

// Renew is Add for new work, or if a user wants another attempt: earlier failures no longer count for the wait.
func (q *Queue) Renew(k Key) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.failures, k)
	q.addLocked(k, Prompted)
}

// AddFor adds k for a cause. The sweep ends only a wait that has no timeout.
func (q *Queue) AddFor(k Key, cause Cause) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if w := q.waits[k]; cause != Prompted && w.hasTimeout() {
		w.cause = min(w.cause, cause)
		return
	}
	q.addLocked(k, cause)
}

// AddUnlessWaiting is Add without ending a wait that has a timeout, for what is found again and again.
func (q *Queue) AddUnlessWaiting(k Key) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.waits[k].hasTimeout() {
		q.addLocked(k, Prompted)
	}
}

func (q *Queue) addLocked(key Key, cause Cause) {
	if q.stopped {
		return
	}
	w := q.waits[key]
	q.endWait(key)
	if _, active := q.active[key]; active {
		if was, again := q.readded[key]; !again || cause < was {
			q.readded[key] = cause
		}
		return
	}
	e, queued := q.queued[key]
	if queued && cause != Prompted && e.cause <= cause {
		return
	}
	if !queued {
		e = entry{key: key, ticket: q.lanes.nextTicket()}
	}
	if w != nil && w.events&Registry != 0 {
		e.ticket = w.ticket
	}
	e.cause = cause
	if cause == Prompted {
		q.unranked[key] = true
	}
	q.enqueue(e, laneFor(cause))
}

// enqueue puts a key into a lane, and takes it out of any other.
func (q *Queue) enqueue(e entry, l lane) {
	q.dequeue(e.key)
	e.lane = l
	q.queued[e.key] = e
	q.lanes.add(e)
	q.signal()
}

func (q *Queue) dequeue(k Key) {
	if e, queued := q.queued[k]; queued {
		delete(q.queued, k)
		q.lanes.remove(e)
	}
}

func (q *Queue) signal() {
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

// Serve calls handle for each key, in a goroutine of its own and for up to limit keys of a priority at once. An empty
// queue thus costs no goroutines. handle must call Finish. Serve returns when ctx and all calls have ended.
func (q *Queue) Serve(ctx context.Context, limit int, handle func(Key)) {
	q.ServeByPriority(ctx, limit, nil, handle)
}

// ServeByPriority is Serve with a function that gives prompted keys their priority. That is called without any lock.
func (q *Queue) ServeByPriority(ctx context.Context, limit int, priority func(Key) transferv1.Priority, handle func(Key)) {
	q.mu.Lock()
	q.lanes.workers = limit
	q.mu.Unlock()
	var running sync.WaitGroup
	defer running.Wait()
	for ctx.Err() == nil {
		if k, ok := q.next(ctx, priority); ok {
			running.Go(func() { handle(k) })
		}
	}
}

// Next waits for a key, which the caller then has. Finish must follow.
func (q *Queue) Next(ctx context.Context) (Key, bool) { return q.next(ctx, nil) }

func (q *Queue) next(ctx context.Context, priority func(Key) transferv1.Priority) (Key, bool) {
	for {
		q.rankNewKeys(priority)
		q.mu.Lock()
		e, ok := q.lanes.take()
		if ok {
			delete(q.queued, e.key)
			q.endWait(e.key) // one that waited for a permit may have waited for more
			e.seenEvents = 0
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

// rankNewKeys moves newly prompted keys to the lane of their priority. Add can't do that, since its callers hold locks.
func (q *Queue) rankNewKeys(priority func(Key) transferv1.Priority) {
	q.mu.Lock()
	keys := slices.Collect(maps.Keys(q.unranked))
	if len(keys) > 0 {
		q.unranked = map[Key]bool{}
	}
	q.mu.Unlock()
	if priority == nil {
		return
	}
	for _, k := range keys {
		l := lane{priority: priority(k)}
		q.mu.Lock()
		if e, queued := q.queued[k]; queued && e.cause == Prompted && e.lane.permitClass == 0 && e.lane != l {
			q.enqueue(e, l)
		}
		q.mu.Unlock()
	}
}

// Take waits until no worker has k, and takes it for a caller that is not a worker. Finish must follow. If k is queued,
// it is processed afterwards.
func (q *Queue) Take(ctx context.Context, key Key) error {
	for {
		q.mu.Lock()
		_, active := q.active[key]
		if !active {
			if e, queued := q.queued[key]; queued {
				q.dequeue(key)
				q.readded[key] = e.cause
			}
			q.active[key] = entry{key: key, lane: noLane}
			q.mu.Unlock()
			return nil
		}
		if q.released == nil {
			q.released = make(chan struct{})
		}
		released := q.released
		q.mu.Unlock()
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-released:
		}
	}
}

// Cause returns why k is processed.
func (q *Queue) Cause(k Key) Cause {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.active[k].cause
}

// Failures returns the number of failures of k in a row.
func (q *Queue) Failures(k Key) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.failures[k]
}

// release takes a key from its worker, and returns its entry.
func (q *Queue) release(k Key) entry {
	e, active := q.active[k]
	delete(q.active, k)
	if active {
		q.lanes.leave(e)
	}
	if q.released != nil {
		close(q.released)
		q.released = nil
	}
	q.signal()
	return e
}

// Stop ends all waits. Keys that are added later are dropped.
func (q *Queue) Stop() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.stopped = true
	q.link.alarm.stop()
	q.registry.alarm.stop()
	for k := range q.waits {
		q.endWait(k)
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
			if swept(e.cause) {
				return true
			}
		}
	}
	return slices.ContainsFunc(slices.Collect(maps.Values(q.readded)), swept)
}
