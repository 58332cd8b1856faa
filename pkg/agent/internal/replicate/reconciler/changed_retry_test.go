package reconciler

import (
	"context"
	"errors"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
)

func TestChangedWait(t *testing.T) {
	var all time.Duration
	for n := range 40 {
		wait := ChangedWait(nil, n)
		if n < ChangedImmediateRetries && wait > time.Millisecond || wait <= 0 || wait > changedMaxWait {
			t.Errorf("after %d failures: %v", n, wait)
		}
		all += wait
	}
	if all < time.Minute {
		t.Errorf("40 attempts in %v", all)
	}
}

// TestWhileChanged: a user's change that conflicts with others is retried. The retries end if the raft log
// can't be written.
func TestWhileChanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tries, sound := 0, func() error { return nil }
		got, err := WhileChanged(t.Context(), nil, sound, func() (int, error) {
			if tries++; tries < 20 {
				return 0, causes.ErrChanged
			}
			return tries, nil
		})
		if got != 20 || err != nil {
			t.Errorf("got %d, %v", got, err)
		}
		full := func() error { return syscall.ENOSPC }
		tries = 0
		_, err = WhileChanged(t.Context(), nil, full, func() (int, error) { tries++; return 0, causes.ErrChanged })
		if !errors.Is(err, causes.ErrBehind) || !errors.Is(err, syscall.ENOSPC) || tries != ChangedFailureThreshold {
			t.Errorf("after %d tries: %v", tries, err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		tries = 0
		if _, err = WhileChanged(ctx, nil, sound, func() (int, error) { tries++; return 0, causes.ErrChanged }); err == nil || tries > 50 {
			t.Errorf("%d tries in a minute: %v", tries, err)
		}
	})
}
