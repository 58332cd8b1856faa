package wait

import (
	"context"
	"sync"
	"time"
)

// Repeat calls fn repeatedly in a new goroutine, and waits for interval before each call. It continues until
// ctx ends or stop is called. stop waits for a call of fn that is in progress.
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
