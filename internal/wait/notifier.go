package wait

import (
	"context"
	"time"
)

// Sleep waits for some time. It returns false if ctx ended first.
func Sleep(ctx context.Context, d time.Duration) bool { return For(ctx, d) == nil }

// Notifier wakes a loop. Several calls of Set before it wakes count as one.
type Notifier chan struct{}

// NewNotifier returns a nudge that is not set.
func NewNotifier() Notifier { return make(Notifier, 1) }

// Set wakes the loop.
func (n Notifier) Set() {
	select {
	case n <- struct{}{}:
	default:
	}
}

// Wait waits for d, or until the nudge is set, but at least for least. alive is false if ctx ended first.
func (n Notifier) Wait(ctx context.Context, minWait, maxWait time.Duration) (notified, alive bool) {
	if !Sleep(ctx, min(minWait, maxWait)) {
		return false, false
	}
	t := time.NewTimer(maxWait - min(minWait, maxWait))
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
