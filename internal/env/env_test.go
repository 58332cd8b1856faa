package env_test

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/env"
)

// TestBetween: both ends are included, and the same seed gives the same durations.
func TestBetween(t *testing.T) {
	a, b := &env.Env{Rand: env.Seeded(1)}, &env.Env{Rand: env.Seeded(1)}
	seen := map[time.Duration]bool{}
	for range 100 {
		d := a.Between(5, 7)
		if other := b.Between(5, 7); d != other {
			t.Fatalf("one seed gives %d and %d", d, other)
		}
		seen[d] = true
	}
	if got := slices.Sorted(maps.Keys(seen)); !slices.Equal(got, []time.Duration{5, 6, 7}) {
		t.Errorf("got %d, want 5, 6 and 7", got)
	}
	if got := a.Between(5, 0); got != 5 {
		t.Errorf("an empty range gives %d, want its start", got)
	}
}

func TestDialWithin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		silent := &env.Env{Dial: func(ctx context.Context, _, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}}
		began := time.Now()
		_, err := silent.DialWithin(time.Minute)(t.Context(), "tcp", "127.0.0.1:1")
		if took := time.Since(began); !errors.Is(err, context.DeadlineExceeded) || took != time.Minute {
			t.Errorf("got %v after %s, want a timeout after a minute", err, took)
		}
	})
}
