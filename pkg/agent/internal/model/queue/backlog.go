package queue

import "time"

// A key costs memory, and so does its pending ref. So those that may find a million keys at once add them one
// repository at a time, as the queue drains. Pushes never wait for that.

// defaultBacklog is the default of Queue.Backlog. A key and its pending ref take nearly 2 kB.
const defaultBacklog = 2_000

func (q *Queue) lenLocked() int { return len(q.queued) + len(q.active) + len(q.waits) }

// Full reports whether the queue has as many keys as a backlog may add.
func (q *Queue) Full() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.lenLocked() >= q.Backlog
}

// Admits reports whether a backlog may add the keys of another repository. Keys that fail, or that wait for a
// rollout, must not delay the rest. So a queue that is full because of them admits one repository a second. Keys
// that wait for the registry, the link or a thaw do delay the rest, which would only wait for the same.
func (q *Queue) Admits() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.lenLocked() < q.Backlog {
		return true
	}
	stuck := max(0, len(q.failures)-q.countWaits(Registry)) + q.countWaits(Set|RolloutEnd)
	if q.lenLocked()-stuck >= q.Backlog || time.Since(q.lastAdmitted) < time.Second {
		return false
	}
	q.lastAdmitted = time.Now()
	return true
}

// Prompted returns the keys that are queued, processed or waiting, except those of the sweep.
func (q *Queue) Prompted() (keys []Key) {
	q.mu.Lock()
	defer q.mu.Unlock()
	add := func(k Key, why Cause) {
		if why == Prompted {
			keys = append(keys, k)
		}
	}
	for _, entries := range []map[Key]entry{q.queued, q.active} {
		for k, e := range entries {
			add(k, e.cause)
		}
	}
	for k, why := range q.readded {
		add(k, why)
	}
	for k, w := range q.waits {
		add(k, w.cause)
	}
	return keys
}
