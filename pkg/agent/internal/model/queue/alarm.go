package queue

import (
	"sync"
	"time"
)

// alarm is a timer whose function runs with a lock held. Unlike with a time.Timer, the function never runs
// after the alarm was stopped or set again. The callers of set and stop must hold the same lock.
type alarm struct {
	// timer is nil if the alarm is not set.
	timer *time.Timer
	due   time.Time
}

// set replaces the alarm with one that calls f after the given time, with mu held.
func (a *alarm) set(mu *sync.Mutex, after time.Duration, f func()) {
	a.stop()

	var timer *time.Timer
	timer = time.AfterFunc(after, func() {
		mu.Lock()
		defer mu.Unlock()

		// The alarm may have been stopped or replaced while this function waited for the lock.
		if a.timer == timer {
			a.timer = nil
			f()
		}
	})

	a.timer = timer
	a.due = time.Now().Add(after)
}

// isSet reports whether the alarm is still due to call its function.
func (a *alarm) isSet() bool { return a.timer != nil }

func (a *alarm) stop() {
	if a.timer != nil {
		a.timer.Stop()
		a.timer = nil
	}
}
