// Package wait provides pauses, locks and notifications for which a goroutine stops waiting when its context
// ends.
package wait

import (
	"context"
	"time"
)

// For waits for the duration d. It returns the error of ctx if ctx ends first.
func For(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
