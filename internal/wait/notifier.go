package wait

import (
	"context"
	"time"
)

// Sleep waits for the duration d. It returns false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool { return For(ctx, d) == nil }

// Notifier wakes a loop, which receives from the channel or calls Wait. Several calls of Set before the loop
// wakes count as one.
type Notifier chan struct{}

// NewNotifier returns a Notifier that is not set.
func NewNotifier() Notifier { return make(Notifier, 1) }

// Set wakes the loop. It never blocks.
func (n Notifier) Set() {
	select {
	case n <- struct{}{}:
	default:
	}
}

// Wait waits until n is set or maxWait has passed. It always waits at least min(minWait, maxWait), even if n
// is already set. notified is true if n has ended the wait. alive is false if ctx has ended the wait.
func (n Notifier) Wait(ctx context.Context, minWait, maxWait time.Duration) (notified, alive bool) {
	minWait = min(minWait, maxWait)
	if !Sleep(ctx, minWait) {
		return false, false
	}

	t := time.NewTimer(maxWait - minWait)
	defer t.Stop()
	select {
	case <-ctx.Done():
		return false, false
	case <-n:
		return true, true
	case <-t.C:
		return false, true
	}
}
