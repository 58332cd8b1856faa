package telemetry

import (
	"context"
	"fmt"
	"net/http"
	"testing"

	otlp "go.opentelemetry.io/proto/otlp/trace/v1"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tracing"
)

// TestTraceCause: a tag that moves to a release, or back from it, belongs to the trace of the promotion. One that is
// removed belongs to that of the deletion, and any other to that of the publish.
func TestTraceCause(t *testing.T) {
	d := func(name string) *catalogv1.Descriptor { return &catalogv1.Descriptor{Digest: name} }
	released := func(groups ...string) *catalogv1.Record {
		return &catalogv1.Record{Target: d("old"), Traceparent: "push", Releases: []*catalogv1.Release{
			{Target: d("older"), Rollout: "r1", Traceparent: "first"}, {Target: d("new"), Rollout: "r2", Groups: groups, Traceparent: "second"},
		}}
	}
	for _, c := range []struct {
		name     string
		record   *catalogv1.Record
		observed string
		want     string
	}{
		{"a push", &catalogv1.Record{Target: d("new"), Traceparent: "push"}, "old", "push"},
		{"a release", released("hq/gd"), "old", "second"},
		{"back from it", released(), "new", "second"},
		{"back from one before", released(), "older", "first"},
		{"not back from anything", released(), "", "push"},
		{"a deletion", &catalogv1.Record{Target: d("old"), Deleted: true, RemovalTraceparent: "deletion"}, "old", "deletion"},
		{"a deletion without a trace", &catalogv1.Record{Target: d("old"), Deleted: true}, "old", ""},
		{"nothing", nil, "old", ""},
	} {
		if got := TraceCause(c.record, catalog.Project(c.record, "hq/gd"), "hq/gd", c.observed); got != c.want {
			t.Errorf("%s: %q, want %q", c.name, got, c.want)
		}
	}
}

// TestTraceEnd: the span of failed work has the same cause as why. Work that was superseded or stopped has
// no error.
func TestTraceEnd(t *testing.T) {
	tracer, sent := agenttest.Tracer(t)
	explainer := &causes.Explainer{Config: agenttest.City(), Names: &naming.Names{}, Missing: causes.NewMissing()}
	site := Tracer{Tracer: tracer, Explain: explainer.Explain}
	ref := catalog.Ref{Repository: "app/web", Tag: "1"}
	stopped, stop := context.WithCancel(t.Context())
	stop()
	unkept, drop := context.WithCancelCause(t.Context())
	drop(causes.ErrDeliveryInterrupted)
	denied := &registry.Error{Op: "putting", Status: http.StatusForbidden, Code: "DENIED", Message: "no right to push"}
	for _, c := range []struct {
		name string
		ctx  context.Context
		err  error
	}{
		{"done", t.Context(), nil}, {"overtaken", t.Context(), fmt.Errorf("%w: the tag moved", causes.ErrChanged)}, {"unkept", unkept, context.Canceled},
		{"stopped", stopped, context.Canceled}, {"denied", t.Context(), denied},
	} {
		_, span := tracer.Start(c.ctx, c.name)
		site.EndSpan(c.ctx, span, ref, c.err)
	}
	want := map[string][3]string{ // outcome, kind of error, status
		"done": {}, "overtaken": {outcomeSuperseded}, "unkept": {outcomeSuperseded}, "stopped": {outcomeStopped},
		"denied": {"", site.Explain(ref, denied).GetCause(), "STATUS_CODE_ERROR"},
	}
	spans := sent()
	if len(spans) != len(want) || want["denied"][1] == "" {
		t.Fatalf("%d spans, %q", len(spans), want["denied"])
	}
	for _, s := range spans {
		status := ""
		if s.GetStatus().GetCode() != otlp.Status_STATUS_CODE_UNSET {
			status = s.GetStatus().GetCode().String()
		}
		if got := [3]string{agenttest.Attribute(s, tracing.Outcome), agenttest.Attribute(s, tracing.ErrorType), status}; got != want[s.GetName()] {
			t.Errorf("%s: %q, want %q", s.GetName(), got, want[s.GetName()])
		}
	}
}
