package wait

import (
	"context"
	"sync"
	"time"
)

// Repeat calls fn at an interval, until ctx ends or stop is called. stop waits for a call that is running.
func Repeat(ctx context.Context, interval time.Duration, fn func()) (stop func()) {
	loopCtx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() {
		for Sleep(loopCtx, interval) {
			fn()
		}
	})
	return func() {
		cancel()
		running.Wait()
	}
}
