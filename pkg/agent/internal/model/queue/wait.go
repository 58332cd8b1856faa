package queue

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// Event is what a key can wait for. Events combine with |, and the first one that happens ends the wait.
// pkg/agent/DESIGN.md has a row for each.
type Event uint16

// The events.
const (
	// Timeout means that the time of Result.After has passed. Every other wait ends then, too.
	Timeout Event = 1 << iota
	// Recovery means that the cause of a failure may be over: see Hurry.
	Recovery
	// Registry means that the registry may accept requests again: see registry.go.
	Registry
	// Space means that a full registry, or a full project in it, accepts content again.
	Space
	// Permit means that the key may fetch content: see permit.go.
	Permit
	// Link means that a budget no longer stops the link: see link.go.
	Link
	// Member means that another member may have delivered the ref to a shared storage.
	Member
	// OlderTags means that the older tags of the repository have been put, or the images before a chart.
	OlderTags
	// Set means that the tags that move together with this one can move, or have moved it.
	Set
	// Thaw means that a freeze has ended or changed.
	Thaw
	// RolloutEnd means that the rollout of the ref has ended.
	RolloutEnd
)

// each yields the single events of a combination.
func (e Event) each(yield func(Event) bool) {
	for ; e != 0 && yield(e&-e); e &= e - 1 {
	}
}

// Result is how an attempt ends. The zero value means that the work is done.
type Result struct {
	// Wait has the events that bring the key back.
	Wait Event
	// After brings it back in any case; 0: only an event or the sweep does.
	After time.Duration
	// Failed counts the attempt: see Failures.
	Failed bool
	// Reopens is when the Link or the Registry is expected to work again; zero: that is not known.
	Reopens time.Time
	// Imported is when a source behind the Link last got content from a disk.
	Imported time.Time
}

// Retry returns the result of a failure that is tried again after a backoff.
func Retry(after time.Duration) Result { return Result{Wait: Recovery, After: after, Failed: true} }

// Or returns a result that also ends with the wait of another one.
func (r Result) Or(other Result) Result {
	r.Wait |= other.Wait
	if r.After == 0 || other.After > 0 && other.After < r.After {
		r.After = other.After
	}
	return r
}

// waiter is a key that waits.
type waiter struct {
	entry
	events Event
	alarm  alarm
}

func (w *waiter) hasTimeout() bool { return w != nil && w.alarm.timer != nil }

// Finish ends an attempt. An event that has happened during the attempt ends its wait at once, so none is missed.
func (q *Queue) Finish(key Key, result Result) {
	q.mu.Lock()
	defer q.mu.Unlock()
	e := q.release(key)
	again, added := q.readded[key]
	delete(q.readded, key)
	if result.Failed {
		q.failures[key]++
	} else if result.Wait&Permit == 0 { // with a permit, the same attempt continues
		delete(q.failures, key)
	}
	if q.stopped {
		return
	}
	if !result.Failed {
		e.cause = Prompted // the sweep only finds work
	}
	if result.Wait&Permit != 0 {
		q.enqueue(e, e.wantedLane)
	}
	if result.Wait&^(Permit|Timeout) != 0 || result.After > 0 {
		q.beginWait(e, result.Wait, result.After)
	}
	switch {
	case added && result.Wait != 0:
		q.addLocked(key, min(again, e.cause)) // what was asked for first is still to be done
	case added:
		q.addLocked(key, again)
	case e.seenEvents&result.Wait != 0:
		q.addLocked(key, e.cause)
	}
	q.planProbe(e, result)
	q.updateSlowStart(key, result)
}

// beginWait replaces the wait of a key.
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
		w.alarm.set(&q.mu, timeout, func() { q.addLocked(w.key, w.cause) })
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

// Wake ends all waits for some events.
func (q *Queue) Wake(events Event) { q.WakeIf(events, nil) }

// WakeIf is Wake for the keys that match. match must not call the queue.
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

func (q *Queue) wakeAll(events Event, match func(Key) bool) {
	if events&Link != 0 {
		q.link.reset()
	}
	var waiters []*waiter
	for event := range events.each {
		waiters = slices.AppendSeq(waiters, maps.Values(q.waiters[event]))
	}
	slices.SortFunc(waiters, byRank)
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

func (q *Queue) wakeKey(events Event, k Key) {
	if e, active := q.active[k]; active {
		e.seenEvents |= events
		q.active[k] = e
	}
	if w := q.waits[k]; w != nil && w.events&events != 0 {
		q.addLocked(k, w.cause)
	}
}

// byRank orders waiters by priority, and then by when they came.
func byRank(a, b *waiter) int {
	return cmp.Or(cmp.Compare(b.lane.priority, a.lane.priority), cmp.Compare(a.ticket, b.ticket))
}

// Hurry ends the waits that another source, another root or a registry that is back may end. Earlier failures no longer
// count.
func (q *Queue) Hurry() {
	q.mu.Lock()
	defer q.mu.Unlock()
	clear(q.failures)
	q.wakeAll(Recovery|Link|Member, nil)
}

// After adds k after some time. It replaces any other wait of k.
func (q *Queue) After(k Key, d time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.stopped {
		q.beginWait(entry{key: k}, Timeout, max(d, 1))
	}
}

// Later adds k after some time, unless it is queued or has a timeout already. It is for a later check of a ref that does
// not wait now, or of another ref than the worker's own.
func (q *Queue) Later(k Key, d time.Duration) {
	q.mu.Lock()
	defer q.mu.Unlock()
	_, queued := q.queued[k]
	_, again := q.readded[k]
	if w := cmp.Or(q.waits[k], &waiter{entry: entry{key: k}}); !q.stopped && !w.hasTimeout() && !queued && !again {
		q.beginWait(w.entry, w.events|Timeout, max(d, 1))
	}
}

// WaitsFor reports whether a key waits for one of some events.
func (q *Queue) WaitsFor(k Key, events Event) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.waits[k] != nil && q.waits[k].events&events != 0
}

// Waiting returns the number of waits for some events.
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
