package local

import (
	"sync/atomic"
	"time"
)

// Average is a moving average of durations. It is safe for concurrent use.
type Average struct{ nanoseconds atomic.Int64 }

// Add adds a measured duration. The last few count most.
func (a *Average) Add(d time.Duration) {
	old := a.nanoseconds.Load()
	if old == 0 {
		old = int64(d)
	}
	a.nanoseconds.Store(old + (int64(d)-old)/4) // of two at once, one may get lost
}

// Get returns the average; 0 if nothing was measured.
func (a *Average) Get() time.Duration { return time.Duration(a.nanoseconds.Load()) }
