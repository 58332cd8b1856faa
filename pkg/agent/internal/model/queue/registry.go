package queue

import (
	"maps"
	"slices"
	"time"
)

// A registry that is down, read-only or over its rate limit refuses all work. So all keys that wait for the
// event Registry share one pause, which is followed by a slow start: at first one key runs at a time, and this
// window doubles after each second without a refusal. If the registry allows only a few requests, they thus
// finish some images instead of starting all images.

// rampStep is the time after which the window doubles.
const rampStep = time.Second

// slowStart is the state of the keys that wait for the Registry. Queue.mu guards it.
type slowStart struct {
	alarm   alarm        // ends the pause, or doubles the window
	window  int          // the number of keys that may run at once; it is 0 during the pause
	running map[Key]bool // the keys that run in the window
	pending []*waiter    // the keys that have not run yet, in order
	// futilePauses is the number of pauses since a key in the window last ended without a refusal.
	futilePauses int
}

// isPaused reports whether a pause is running.
func (s *slowStart) isPaused() bool { return s.window == 0 && s.alarm.isSet() }

// updateSlowStart is called after each attempt. After a refusal by the registry it begins a pause, and after
// any other result it lets the next key run. The caller holds q.mu.
func (q *Queue) updateSlowStart(k Key, result Result) {
	s := &q.slowStart
	if isRefused := result.Wait&Registry != 0; isRefused {
		// Never extend a pause, because keys with their own backoff could then make it endless.
		if !s.isPaused() {
			q.beginPause(result.Reopens)
		}
		return
	}

	if s.running[k] {
		delete(s.running, k)
		s.futilePauses = 0
		q.fillWindow()
	}
}

// beginPause closes the window until reopens, when the registry is expected to work again. The pause lasts at
// most BackoffMax.
func (q *Queue) beginPause(reopens time.Time) {
	s := &q.slowStart
	s.window = 0
	s.running = map[Key]bool{}
	s.pending = nil
	s.alarm.set(&q.mu, min(time.Until(reopens), BackoffMax), q.widenWindow)
}

// widenWindow ends the pause, or doubles the window. The alarm calls it with q.mu held.
func (q *Queue) widenWindow() {
	s := &q.slowStart
	if endsPause := s.window == 0; endsPause {
		s.pending = q.orderRegistryWaiters()
		s.futilePauses++ // updateSlowStart resets this as soon as a key gets through
		s.window = 1
	} else {
		s.window *= 2
	}

	q.fillWindow()
	if len(s.pending) > 0 {
		s.alarm.set(&q.mu, rampStep, q.widenWindow)
	}
}

// orderRegistryWaiters returns the keys that wait for the registry, in the order in which they run after a pause.
// That is usually by priority, and then first come, first served.
func (q *Queue) orderRegistryWaiters() []*waiter {
	waiters := slices.SortedFunc(maps.Values(q.waiters[Registry]), byRank)

	// The registry may always refuse some keys and accept the others. So that the same keys do not always go
	// first, the keys with the fewest failures go first after every second futile pause.
	if q.slowStart.futilePauses%2 == 1 {
		slices.SortStableFunc(waiters, func(a, b *waiter) int { return q.failures[a.key] - q.failures[b.key] })
	}
	return waiters
}

// fillWindow queues pending keys until the window is full. It skips keys whose wait has ended in the meantime.
func (q *Queue) fillWindow() {
	s := &q.slowStart
	for len(s.pending) > 0 && len(s.running) < s.window {
		w := s.pending[0]
		if stillWaits := q.waits[w.key] == w; stillWaits {
			s.running[w.key] = true
			q.addLocked(w.key, w.cause)
		}
		s.pending = s.pending[1:]
	}
}
