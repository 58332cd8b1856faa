package queue

import (
	"cmp"
	"maps"
	"math/bits"
	"slices"
	"time"
)

// Event is something that a key can wait for. Events combine with |, and the first event that happens ends the
// wait. A table in pkg/agent/DESIGN.md describes each event.
type Event uint16

// The events.
const (
	// Timeout means that the time of Result.After has passed. That ends a wait even if it does not list Timeout.
	Timeout Event = 1 << iota
	// Recovery means that the cause of a failure may be over: see Hurry.
	Recovery
	// Registry means that the registry may accept requests again, after it was down, read-only or over its
	// rate limit.
	Registry
	// Space means that a full registry, or a full project in it, accepts content again.
	Space
	// Permit means that the key has got one of the limited places for fetching content, which Queue.Acquire
	// had refused.
	Permit
	// Link means that a bandwidth budget no longer stops the link.
	Link
	// Member means that another member may have delivered the ref to a shared storage.
	Member
	// OlderTags means that the older tags of the repository have been put into the registry. For a chart, it
	// means that the images that must precede the chart have been put.
	OlderTags
	// Set means that the tags that a rollout moves together with this tag are ready to move, or that the whole
	// set has moved.
	Set
	// Thaw means that a freeze has ended or changed.
	Thaw
	// RolloutEnd means that the rollout of the ref has ended.
	RolloutEnd
)

// each yields the single events of a combination.
func (e Event) each(yield func(Event) bool) {
	for i := range bits.Len16(uint16(e)) {
		single := Event(1) << i
		if e&single != 0 && !yield(single) {
			return
		}
	}
}

// Result is how an attempt ends. The zero value means that the work is done.
type Result struct {
	// Wait has the events after which the key is queued again.
	Wait Event
	// After is the time after which the key is queued again even without an event. If it is 0, only an event
	// or the sweep ends the wait.
	After time.Duration
	// Failed counts the attempt as a failure: see Queue.Failures.
	Failed bool
	// Reopens is when the link or the registry is expected to work again. It is zero if that is not known.
	Reopens time.Time
	// Imported is when a site between the stopped link and this site last imported content from a disk.
	Imported time.Time
}

// Retry returns the result of a failure that is tried again after a backoff.
func Retry(after time.Duration) Result { return Result{Wait: Recovery, After: after, Failed: true} }

// Or returns r with a wait that also ends when the wait of other would end.
func (r Result) Or(other Result) Result {
	r.Wait |= other.Wait
	otherIsSooner := other.After > 0 && other.After < r.After
	if r.After == 0 || otherIsSooner {
		r.After = other.After
	}
	return r
}

// waiter is a key that waits for any of some events. Its alarm is set if the wait has a timeout.
type waiter struct {
	entry
	events Event
	alarm  alarm
}

// hasTimeout reports whether the wait has a timeout. w may be nil.
func (w *waiter) hasTimeout() bool { return w != nil && w.alarm.isSet() }

// Finish ends the attempt for a key, and begins the wait that the result asks for. If an awaited event has
// happened during the attempt, the wait ends at once, so no event is missed.
func (q *Queue) Finish(key Key, result Result) {
	q.mu.Lock()
	defer q.mu.Unlock()

	e := q.release(key)
	readdedCause, isReadded := q.readded[key] // whether the key was added again during the attempt
	delete(q.readded, key)
	q.updateFailures(key, result)
	if q.stopped {
		return
	}
	q.extendStreak(e, result)

	if !result.Failed {
		// The sweep only finds work. A key that must wait without having failed continues as prompted work.
		e.cause = Prompted
	}
	q.waitForResult(e, result)

	// Queue the key at once if there is already a reason for the next attempt.
	isUnfinished := result.Wait != 0
	sawAwaitedEvent := e.seenEvents&result.Wait != 0
	switch {
	case isReadded && isUnfinished:
		q.addLocked(key, min(readdedCause, e.cause)) // the first cause still counts
	case isReadded:
		q.addLocked(key, readdedCause)
	case sawAwaitedEvent:
		q.addLocked(key, e.cause)
	}

	// The result also tells whether the keys that wait for the link, or for the registry, can go on.
	q.planProbe(e, result)
	q.updateSlowStart(key, result)
}

// updateFailures counts the failures of a key in a row. The caller holds q.mu.
func (q *Queue) updateFailures(key Key, result Result) {
	switch {
	case result.Failed:
		q.failures[key]++
	case result.Wait&Permit != 0:
		// A wait for a permit only interrupts the attempt, so the count stays.
	default:
		delete(q.failures, key)
	}
}

// waitForResult makes a key wait for all that a result lists. The caller holds q.mu.
func (q *Queue) waitForResult(e entry, result Result) {
	// A key waits for a permit by standing in the lane of that permit.
	if result.Wait&Permit != 0 {
		q.enqueue(e, e.wantedLane)
	}

	// Any other event, and a timeout, need a waiter. The key may stand in that lane at the same time.
	otherEvents := result.Wait &^ (Permit | Timeout)
	if otherEvents != 0 || result.After > 0 {
		q.beginWait(e, result.Wait, result.After)
	}
}

// beginWait replaces the wait of a key. A timeout of 0 means that there is none. The caller holds q.mu.
func (q *Queue) beginWait(e entry, events Event, timeout time.Duration) {
	q.endWait(e.key)

	w := &waiter{entry: e, events: events}
	q.waits[e.key] = w
	for event := range events.each {
		if q.waiters[event] == nil {
			q.waiters[event] = map[Key]*waiter{}
		}
		q.waiters[event][e.key] = w
	}

	if timeout > 0 {
		w.alarm.set(&q.mu, timeout, func() {
			q.endStreak(w.key) // Nothing has woken the key, so it is in no loop.
			q.addLocked(w.key, w.cause)
		})
	}
}

func (q *Queue) endWait(k Key) {
	if w := q.waits[k]; w != nil {
		w.alarm.stop()
		delete(q.waits, k)
		for event := range w.events.each {
			delete(q.waiters[event], k)
		}
	}
}

// Wake ends all waits for any of the events.
func (q *Queue) Wake(events Event) { q.WakeIf(events, nil /* match */) }

// WakeIf is like Wake, but only for the keys for which match returns true. A nil match selects all keys. match
// must not call the queue.
func (q *Queue) WakeIf(events Event, match func(Key) bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.wakeAll(events, match)
}

// WakeKey is Wake for one key.
func (q *Queue) WakeKey(events Event, k Key) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.wakeKey(events, k)
}

// wakeAll implements WakeIf. match may be nil. The caller holds q.mu.
func (q *Queue) wakeAll(events Event, match func(Key) bool) {
	if events&Link != 0 {
		q.probes.reset() // The keys try the link themselves now, so no probe needs to.
	}

	var waiters []*waiter
	for event := range events.each {
		waiters = slices.AppendSeq(waiters, maps.Values(q.waiters[event]))
	}
	slices.SortFunc(waiters, byRank)

	// Active keys are included, because their attempts may end with a wait for one of these events.
	keys := slices.Collect(maps.Keys(q.active))
	for _, w := range waiters {
		keys = append(keys, w.key)
	}

	for _, k := range keys {
		if match == nil || match(k) {
			q.wakeKey(events, k)
		}
	}
}

// wakeKey queues a key that waits for one of the events. For an active key it records the events, which Finish
// checks. The caller holds q.mu.
func (q *Queue) wakeKey(events Event, k Key) {
	if e, active := q.active[k]; active {
		e.seenEvents |= events
		q.active[k] = e
	}
	if w := q.waits[k]; w != nil && w.events&events != 0 {
		q.addLocked(k, w.cause)
	}
}

// byRank orders waiters by priority, highest first, and then by ticket, which is the order in which they were
// queued.
func byRank(a, b *waiter) int {
	return cmp.Or(cmp.Compare(b.lane.priority, a.lane.priority), cmp.Compare(a.ticket, b.ticket))
}

// Hurry ends the waits for Recovery, Link and Member, and resets the failures and streaks of all keys. It is
// called when there is a new source or a new leader, or when the registry is back.
func (q *Queue) Hurry() {
	q.mu.Lock()
	defer q.mu.Unlock()
	clear(q.failures)
	q.endStreaks()
	q.wakeAll(Recovery|Link|Member, nil /* match */)
}

// After adds k after the time d, and replaces any other wait of k. It waits at least 1 ns, because a timeout
// of 0 would mean no timeout.
func (q *Queue) After(k Key, d time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.stopped {
		q.beginWait(entry{key: k}, Timeout, max(d, time.Nanosecond))
	}
}

// Later adds k after the time d, unless k is already queued or has a wait with a timeout. Unlike After, it
// keeps the events that k waits for. Like After, it waits at least 1 ns.
//
// Use it to schedule a check that no Result can ask for, such as the check of another ref than the caller's
// own.
func (q *Queue) Later(k Key, d time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()

	_, queued := q.queued[k]
	_, isReadded := q.readded[k]
	w := q.waits[k]
	isScheduled := queued || isReadded || w.hasTimeout()
	if q.stopped || isScheduled {
		return
	}

	timeout := max(d, time.Nanosecond)
	if w == nil {
		q.beginWait(entry{key: k}, Timeout, timeout)
		return
	}
	q.beginWait(w.entry, w.events|Timeout, timeout)
}

// WaitsFor reports whether a key waits for any of the events.
func (q *Queue) WaitsFor(k Key, events Event) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waits[k] != nil && q.waits[k].events&events != 0
}

// Waiting returns the number of waits for the events. A key that waits for several of them counts once for
// each.
func (q *Queue) Waiting(events Event) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.countWaits(events)
}

func (q *Queue) countWaits(events Event) (n int) {
	for event := range events.each {
		n += len(q.waiters[event])
	}
	return n
}
