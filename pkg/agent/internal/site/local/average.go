package local

import (
	"sync/atomic"
	"time"
)

// Average is a moving average of durations. It is safe for concurrent use.
type Average struct{ nanoseconds atomic.Int64 }

// Add adds a measured duration. It moves the average a quarter of the way to d, so recent durations weigh
// most.
func (a *Average) Add(d time.Duration) {
	old := a.nanoseconds.Load()
	if old == 0 {
		old = int64(d)
	}

	// The load and the store are not one atomic step, so one of two concurrent measurements may be lost.
	a.nanoseconds.Store(old + (int64(d)-old)/4)
}

// Get returns the average. It returns 0 if nothing has been measured.
func (a *Average) Get() time.Duration { return time.Duration(a.nanoseconds.Load()) }
