package queue

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// Workers is the default number of keys of one priority that are processed at once. A key that fetches content
// has exchanged its worker for a permit, of which there is a separate supply, and does not count.
const Workers = 32

const (
	// PerRepository bounds the workers for one repository, so that a repository that hangs does not stop the
	// others.
	PerRepository = Workers / 4
	// sweepWorkers bounds the workers for keys of the sweep, so that it neither overloads the registry nor delays
	// other keys.
	sweepWorkers = Workers / 4
)

// Key identifies a unit of work. It is usually a ref, with Repository and Tag. For a manifest that may be a
// new referrer, Digest is set instead of Tag.
type Key struct {
	Repository, Tag, Digest string
}

// Cause is why a key is processed. A key is either prompted by some change, or found by the sweep, which
// compares the whole registry with the catalog. If a key is added for several causes, the lowest value applies.
type Cause int

const (
	// Prompted means that a notification, a change in the catalog or a user has added the key.
	Prompted Cause = iota
	// SweptWhole means that the sweep has added the key, and that its referrers must be checked, too.
	SweptWhole
	// Swept means that the sweep has added the key, and that the registry's lists show no change of its
	// referrers.
	Swept
	// SweptOld means that the sweep has added the key for a known tag that is not published. There may be very
	// many such keys.
	SweptOld
)

// Queue has each key at most once, and gives it to one worker at a time. A key that is added while a worker
// has it is processed again afterwards. Queue is safe for concurrent use.
//
// Add queues a key in a lane, which is a waiting line with its own number of workers. Serve or Next makes the
// key active when its lane has a free worker. Finish ends the attempt: the key then leaves the queue, or waits
// for an event or a timeout, which queues it again.
//
// The ways to add a key differ if the key has a wait with a timeout, as in a backoff:
//
//   - Add ends the wait.
//   - Renew ends the wait, and also forgets the failures.
//   - AddUnlessWaiting, and AddFor with a cause of the sweep, let the wait continue.
//
// A key that is woken again and again without progress is slowed down: see pace.go.
type Queue struct {
	// Backlog is the number of keys at which the queue is full. Add still accepts keys then, but callers that
	// have very many keys ask Admits first.
	Backlog int

	mu      sync.Mutex
	stopped bool
	lanes   lanes

	queued   map[Key]entry // the keys that wait in a lane
	active   map[Key]entry // the keys that are being processed
	readded  map[Key]Cause // the active keys that must be processed again afterwards
	unranked map[Key]bool  // the prompted keys whose priority is not known yet
	failures map[Key]int   // the number of failed attempts in a row

	waits   map[Key]*waiter           // the keys that wait for an event
	waiters map[Event]map[Key]*waiter // the same waits, indexed by each single event
	// probes tests from time to time whether a link that a budget has stopped is open again.
	probes linkProbes
	// slowStart lets the keys resume gradually after the registry has refused requests.
	slowStart slowStart

	// streaks has the keys with recent attempts, and lastPruned is when the others were last removed from it.
	streaks    map[Key]*streak
	lastPruned time.Time

	// wake signals to next that a key may be ready.
	wake chan struct{}
	// released is closed when any attempt ends. It is nil while no call of Take waits for that.
	released chan struct{}
	// lastAdmitted is when Admits last accepted a repository although the queue was full.
	lastAdmitted time.Time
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
		streaks:  map[Key]*streak{},
	}
}

// Add adds k with the cause Prompted. It ends any wait of k.
func (q *Queue) Add(k Key) { q.AddFor(k, Prompted) }

// Renew is like Add, but also resets the failures and the streak of k, so that its backoff starts from the
// beginning. It is for new work, and for a user who asks for another attempt.
func (q *Queue) Renew(k Key) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.failures, k)
	q.endStreak(k)
	q.addLocked(k, Prompted)
}

// AddFor adds k for a cause. If the cause is a sweep and k has a wait with a timeout, k keeps waiting.
func (q *Queue) AddFor(k Key, cause Cause) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if w := q.waits[k]; cause != Prompted && w.hasTimeout() {
		w.cause = min(w.cause, cause)
		return
	}
	q.addLocked(k, cause)
}

// AddUnlessWaiting is like Add, but does nothing if k has a wait with a timeout. It is for callers that find
// the same key repeatedly.
func (q *Queue) AddUnlessWaiting(k Key) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.waits[k].hasTimeout() {
		q.addLocked(k, Prompted)
	}
}

// addLocked ends the wait of a key and queues it. If the key is active, it is queued when its attempt ends.
// The caller holds q.mu.
func (q *Queue) addLocked(key Key, cause Cause) {
	if q.stopped {
		return
	}

	endedWait := q.waits[key]
	q.endWait(key)

	if _, active := q.active[key]; active {
		q.markReadded(key, cause)
		return
	}

	e, queued := q.queued[key]
	isFromSweep := cause != Prompted
	if queued && isFromSweep && e.cause <= cause {
		return // the cause for which the key is queued still applies
	}
	if !queued {
		e = entry{key: key, ticket: q.lanes.nextTicket()}
	}
	// The ticket is the key's place in the line. A key that has waited for the registry gets its old place
	// back.
	if endedWait != nil && endedWait.events&Registry != 0 {
		e.ticket = endedWait.ticket
	}

	e.cause = cause
	if cause == Prompted {
		q.unranked[key] = true
	}
	q.enqueue(e, laneFor(cause))
}

// markReadded notes that an active key must be processed again, for the lowest of the causes for which it was
// added during its attempt. The caller holds q.mu.
func (q *Queue) markReadded(key Key, cause Cause) {
	if earlier, ok := q.readded[key]; ok {
		cause = min(cause, earlier)
	}
	q.readded[key] = cause
}

// enqueue puts a key into a lane, and takes it out of any other.
func (q *Queue) enqueue(e entry, l lane) {
	q.dequeue(e.key)
	e.lane = l
	q.queued[e.key] = e

	// A key in a pause enters its lane later. The signal is still needed, since the key may turn out to be urgent.
	mustPause := l.isPaced() && q.isPaused(e.key)
	if !mustPause {
		q.lanes.add(e)
	}
	q.signal()
}

func (q *Queue) dequeue(k Key) {
	if e, queued := q.queued[k]; queued {
		delete(q.queued, k)
		q.lanes.remove(e)
	}
}

// signal wakes one goroutine that waits in next. It never blocks.
func (q *Queue) signal() {
	select {
	case q.wake <- struct{}{}:
	default:
	}
}

// Serve calls handle for each key, in a goroutine of its own and for up to limit keys of a priority at once. An empty
// queue thus costs no goroutines. handle must call Finish. Serve returns when ctx and all calls have ended.
func (q *Queue) Serve(ctx context.Context, limit int, handle func(Key)) {
	q.ServeByPriority(ctx, limit, nil /* priority */, handle)
}

// ServeByPriority is like Serve, but calls priority to choose the lane of each prompted key. No lock is held
// during that call.
func (q *Queue) ServeByPriority(
	ctx context.Context, limit int, priority func(Key) transferv1.Priority, handle func(Key),
) {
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

// Next waits for a key and makes it active. The caller must call Finish for it. Next returns false if ctx ends
// first.
func (q *Queue) Next(ctx context.Context) (Key, bool) { return q.next(ctx, nil /* priority */) }

// next implements Next. If priority is nil, all prompted keys stay in the lane in which they were added.
func (q *Queue) next(ctx context.Context, priority func(Key) transferv1.Priority) (Key, bool) {
	for {
		q.rankNewKeys(priority)

		q.mu.Lock()
		key, ok := q.activateNext()
		q.mu.Unlock()
		if ok {
			return key, true
		}

		select {
		case <-ctx.Done():
			return Key{}, false
		case <-q.wake:
		}
	}
}

// activateNext makes the next key active for which a worker is free. It returns false if there is none. The
// caller holds q.mu.
func (q *Queue) activateNext() (Key, bool) {
	e, ok := q.lanes.take()
	if !ok {
		return Key{}, false
	}

	delete(q.queued, e.key)
	// A key that was queued for a permit may also wait for other events. It runs now, so end that wait.
	q.endWait(e.key)
	e.seenEvents = 0
	q.active[e.key] = e
	q.signal() // More keys may be ready, so pass the signal on.
	return e.key, true
}

// rankNewKeys moves newly prompted keys to the lane of their priority. Add can't call priority itself, since
// the callers of Add hold locks. If priority is nil, rankNewKeys only empties q.unranked.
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
		q.moveToPriorityLane(k, l)
		q.mu.Unlock()
	}
}

// moveToPriorityLane moves a prompted key to the lane l. The caller holds q.mu.
func (q *Queue) moveToPriorityLane(k Key, l lane) {
	e, queued := q.queued[k]
	if !queued || e.cause != Prompted {
		return // the key has moved on since it was added
	}
	if !e.lane.needsNoContent() {
		return // the key already waits for a permit, and stays in that line
	}
	if e.lane != l {
		q.enqueue(e, l)
	}
}

// Take waits until a key is not active, and then makes it active for a caller that is not a worker. Unless
// Take returns an error, the caller must call Finish. If the key was queued, a worker processes it after
// Finish.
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

// Cause returns why the active key k is processed. For a key that is not active, it returns Prompted.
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

// release ends the active state of a key, frees its worker, and returns its entry. The caller holds q.mu.
func (q *Queue) release(k Key) entry {
	e, active := q.active[k]
	delete(q.active, k)
	if active {
		q.lanes.freeWorker(e)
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
	q.probes.alarm.stop()
	q.slowStart.alarm.stop()
	q.endStreaks()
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

// HasSwept reports whether a key with the cause Swept or SweptWhole is queued or active. The sweep uses these
// causes for refs that have a record.
func (q *Queue) HasSwept() bool {
	q.mu.Lock()
	defer q.mu.Unlock()

	isSwept := func(cause Cause) bool { return cause == Swept || cause == SweptWhole }
	for _, keys := range []map[Key]entry{q.active, q.queued} {
		for _, e := range keys {
			if isSwept(e.cause) {
				return true
			}
		}
	}
	for _, cause := range q.readded {
		if isSwept(cause) {
			return true
		}
	}
	return false
}
