package queue

import "time"

// Each key costs memory, and so does the state of its pending ref. The sweep, and the loop that reads new
// records from the catalog, may find a million keys at once. So they add such a backlog one repository at a
// time, as the queue drains. The keys of pushes are always added at once.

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

// Admits reports whether the caller may add the keys of another repository of its backlog. If it admits a
// repository to a full queue, it records the time, so the call is not a pure query.
//
// A key is stuck if it fails, or waits for a rollout. Such keys must not delay the rest of the backlog. So a
// queue that is full only because of them still admits one repository a second. Keys that wait for the registry,
// the link or the end of a freeze are not stuck, because new keys would only wait for the same event.
func (q *Queue) Admits() bool {
	q.mu.Lock()
	defer q.mu.Unlock()

	if q.lenLocked() < q.Backlog {
		return true
	}

	// Count the stuck keys: the failed keys, minus the keys that wait for the registry, plus the keys that
	// wait for a rollout (the events Set and RolloutEnd).
	stuck := max(0, len(q.failures)-q.countWaits(Registry)) + q.countWaits(Set|RolloutEnd)
	if q.lenLocked()-stuck >= q.Backlog || time.Since(q.lastAdmitted) < time.Second {
		return false
	}

	q.lastAdmitted = time.Now()
	return true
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
