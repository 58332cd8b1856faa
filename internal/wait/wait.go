// Package wait pauses a goroutine until a time has passed or a lock is free, unless its context ends first.
package wait

import (
	"context"
	"time"
)

// For waits for d. It returns the error of ctx if that ends before.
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
