package reconciler

import (
	"bytes"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
)

// TestReportFailure_Log: the log has the full text of an unexplained error, since users are told to report
// it with the log.
func TestReportFailure_Log(t *testing.T) {
	k, log := newLogging(t)
	for _, err := range []error{errors.New("reading the index: entry 3: odd length"), &registry.Error{Op: string(registry.OpPutTag), Status: http.StatusBadGateway, Message: "entry 3"}} {
		log.Reset()
		k.Failed(queue.Key{Repository: "team/app", Tag: "1"}, refs.Failure{Err: err, Attempts: 1}, time.Minute)
		if unexplained := !errors.As(err, new(*registry.Error)); strings.Contains(log.String(), err.Error()) != unexplained {
			t.Errorf("%v: the log has %s", err, log)
		}
	}
}

// TestReportFailure_Once: when all images fail for one reason, the log says it once, and again after some time.
func TestReportFailure_Once(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k, log := newLogging(t)
		fail := func(tag string, op registry.Operation, status int) {
			k.Failed(queue.Key{Repository: "team/app", Tag: tag}, refs.Failure{Err: &registry.Error{Op: string(op), Status: status, Repository: "team/app"}, Attempts: 1}, time.Minute)
		}
		lines := func() int {
			defer log.Reset()
			return strings.Count(log.String(), "level=WARN")
		}
		for _, tag := range []string{"1", "2", "3", "1"} {
			fail(tag, registry.OpPing, http.StatusUnauthorized)
		}
		if n := lines(); n != 1 {
			t.Errorf("%d warnings of a missing login", n)
		}
		for _, tag := range []string{"1", "2"} {
			fail(tag, registry.OpPutTag, http.StatusPreconditionFailed)
		}
		if n := lines(); n != 2 {
			t.Errorf("%d warnings of two immutable tags", n)
		}
		time.Sleep(warnInterval)
		fail("2", registry.OpPing, http.StatusUnauthorized)
		if text := log.String(); !strings.Contains(text, "count=4") || lines() != 1 {
			t.Errorf("later: %s", text)
		}
	})
}

func newLogging(t *testing.T) (*Reporter, *bytes.Buffer) {
	log, s := new(bytes.Buffer), parttest.New(t, agenttest.City())
	return &Reporter{
		Config: s.Config, Refs: s.Refs, Explainer: s.Explainer(), DiskError: func() error { return nil },
		Counts: telemetry.NewCounts(), Events: s.Events, Logger: slog.New(slog.NewTextHandler(log, nil)),
	}, log
}
