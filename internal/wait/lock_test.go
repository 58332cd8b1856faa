package wait_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
)

// TestLock: virtual time passes while goroutines wait for the lock, and one that gives up does not get it.
func TestLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l wait.Lock
		began := time.Now()
		l.Hold()
		time.AfterFunc(time.Hour, l.Unlock)

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := l.Lock(ctx); !errors.Is(err, context.DeadlineExceeded) || l.TryLock() {
			t.Fatalf("a held lock was taken: %v", err)
		}
		if err := l.Lock(t.Context()); err != nil || time.Since(began) != time.Hour {
			t.Fatalf("got %v after %s, want the lock after an hour", err, time.Since(began))
		}
		l.Unlock()
		if !l.TryLock() {
			t.Error("the lock is not free")
		}
	})
}
