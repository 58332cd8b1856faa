package queue

import (
	"sync"
	"time"
)

// alarm is a timer whose function runs under a lock, and never after the alarm was stopped or set again under that lock.
type alarm struct {
	timer *time.Timer // nil: it is not set
	due   time.Time
}

func (a *alarm) set(mu *sync.Mutex, after time.Duration, f func()) {
	a.stop()
	var timer *time.Timer
	timer = time.AfterFunc(after, func() {
		mu.Lock()
		defer mu.Unlock()
		if a.timer == timer {
			a.timer = nil
			f()
		}
	})
	a.timer = timer
	a.due = time.Now().Add(after)
}

func (a *alarm) stop() {
	if a.timer != nil {
		a.timer.Stop()
		a.timer = nil
	}
}
