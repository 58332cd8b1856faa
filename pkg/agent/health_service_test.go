package agent

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
)

// healthWatcher receives the stream of a watch.
type healthWatcher struct {
	healthv1.Health_WatchServer
	ctx context.Context
	got chan string
}

func (w healthWatcher) Context() context.Context { return w.ctx }

func (w healthWatcher) Send(r *healthv1.HealthCheckResponse) error {
	w.got <- r.GetStatus().String()
	return nil
}

// TestHealthService: checks and watches follow the agent's readiness, until the agent stops.
func TestHealthService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var ready atomic.Bool
		running, stop := context.WithCancel(t.Context())
		defer stop()
		s := newHealthService(running, ready.Load)
		for _, want := range []bool{false, true, false} {
			ready.Store(want)
			got, err := s.Check(t.Context(), &healthv1.HealthCheckRequest{})
			if err != nil || (got.GetStatus() == healthv1.HealthCheckResponse_SERVING) != want {
				t.Errorf("ready is %t, and a check returns %v, %v", want, got, err)
			}
		}

		w := healthWatcher{ctx: t.Context(), got: make(chan string, 10)}
		go func() { _ = s.Watch(&healthv1.HealthCheckRequest{}, w) }() // it ends with the test
		got := []string{<-w.got}
		ready.Store(true)
		got = append(got, <-w.got)
		stop()
		time.Sleep(time.Minute)
		got = append(got, <-w.got)
		if want := []string{"NOT_SERVING", "SERVING", "NOT_SERVING"}; !slices.Equal(got, want) || len(w.got) > 0 {
			t.Errorf("a watch receives %v and %d more, want %v", got, len(w.got), want)
		}
	})
}
