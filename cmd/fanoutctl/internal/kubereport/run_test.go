package kubereport

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/rules/running"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestRun has an API server that works, then fails, and then is slow.
func TestRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		read := func(context.Context) (*objects, error) {
			switch age := time.Since(start); {
			case age >= 40*time.Second:
				time.Sleep(3 * time.Second)
			case age >= 10*time.Second:
				return nil, errors.New("it is down")
			}
			return &newScene().objects, nil
		}
		var sent []string
		send := func(_ context.Context, report *adminv1.ReportClusterRequest) error {
			sent = append(sent, fmt.Sprintf("%d at %v for %v", len(report.Images), time.Since(start), report.Ttl.AsDuration()))
			return nil
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		var log strings.Builder
		r := reporter{read: read, send: send, log: slog.New(slog.NewTextHandler(&log, nil)), tracker: newTracker(DefaultGrace)}
		r.run(ctx)

		if want := []string{"1 at 0s for 30s", "1 at 5s for 30s", "1 at 43s for 1m12s", "1 at 58s for 1m12s"}; !slices.Equal(sent, want) {
			t.Errorf("sent %q, want %q", sent, want)
		}
		if strings.Count(log.String(), "it is down") != 1 || strings.Count(log.String(), "takes the reports") != 2 {
			t.Errorf("the log is\n%s", &log)
		}
	})
}

func TestRound_TooManyImages(t *testing.T) {
	s := newScene()
	for i := range running.MaxImages {
		s.addPod(2, fmt.Sprintf("sha256:%064d", i))
	}
	r := reporter{tracker: s.memory, read: func(context.Context) (*objects, error) { return &s.objects, nil }}
	if _, err := r.round(t.Context()); err == nil || !strings.Contains(err.Error(), "several reporters") {
		t.Errorf("got %v", err)
	}
}
