package queue

import "time"

// Each key costs memory, and so does the state of its pending ref. The sweep, which compares the whole registry
// with the catalog, may find a million keys at once. So may the loop that reads new records from the catalog.
// They add such a backlog one repository at a time, as the queue drains. The keys of pushes are always added at
// once.

// defaultBacklog is the default of Queue.Backlog. A key and its pending ref take nearly 2 kB.
const defaultBacklog = 2_000

// lenLocked returns the number of keys that are queued, active or waiting. The caller holds q.mu.
func (q *Queue) lenLocked() int { return len(q.queued) + len(q.active) + len(q.waits) }

// Full reports whether the queue has reached Queue.Backlog keys.
func (q *Queue) Full() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.lenLocked() >= q.Backlog
}

// Admits reports whether the caller may add the keys of another repository of its backlog. That is so if the
// queue is not full.
//
// Stuck keys must not delay the rest of the backlog. So a queue that is full only because of them still admits
// one repository a second. Admits records the time of such an admission, so it is not a pure query.
func (q *Queue) Admits() bool {
	q.mu.Lock()
	defer q.mu.Unlock()

	if q.lenLocked() < q.Backlog {
		return true
	}
	if q.lenLocked()-q.countStuck() >= q.Backlog {
		return false // the queue is full even without the stuck keys
	}
	if time.Since(q.lastAdmitted) < time.Second {
		return false
	}

	q.lastAdmitted = time.Now()
	return true
}

// countStuck returns the number of keys that fail, or wait for a rollout. The caller holds q.mu.
//
// Keys that wait for the registry, the link or the end of a freeze are not stuck, because new keys would only
// wait for the same event.
func (q *Queue) countStuck() int {
	// The keys that wait for the registry are among the failures, too.
	failing := max(0, len(q.failures)-q.countWaits(Registry))
	waitingForRollout := q.countWaits(Set | RolloutEnd)
	return failing + waitingForRollout
}

// Prompted returns the keys that are queued, active or waiting because of a notification, a change in the
// catalog or a user (the cause Prompted). It omits the keys that only the sweep has added. A key may appear
// more than once.
func (q *Queue) Prompted() (keys []Key) {
	q.mu.Lock()
	defer q.mu.Unlock()

	add := func(k Key, cause Cause) {
		if cause == Prompted {
			keys = append(keys, k)
		}
	}

	for _, entries := range []map[Key]entry{q.queued, q.active} {
		for k, e := range entries {
			add(k, e.cause)
		}
	}
	for k, cause := range q.readded {
		add(k, cause)
	}
	for k, w := range q.waits {
		add(k, w.cause)
	}
	return keys
}
