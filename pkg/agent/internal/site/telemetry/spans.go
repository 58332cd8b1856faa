package telemetry

import (
	"context"
	"errors"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tracing"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// Names of spans. Each is explained in docs/reference/telemetry.md.
const (
	SpanPublish   = "publish"
	SpanReferrers = "publish referrers"
	SpanUndo      = "undo"
	SpanUnpublish = "unpublish"
	SpanSettle    = "settle conflict"
	SpanPropose   = "propose"
	SpanDeliver   = "deliver"
	SpanHold      = "hold"
	SpanRepair    = "repair"
	SpanGather    = "gather manifests"
	SpanBlob      = "put blob"
	SpanTag       = "put tag"
	SpanRemove    = "remove tag"
)

// Outcomes of spans that neither failed nor did what they began for.
const (
	outcomeSuperseded = "superseded" // something changed meanwhile, and another span follows
	outcomeStopped    = "stopped"    // the agent ended, or another part of the work failed
	outcomeAlready    = "already"    // it was published before
)

// Tracer records spans. The zero value records nothing.
type Tracer struct {
	*tracing.Tracer
	Catalog func() *catalog.Snapshot
	// Explain returns the cause of a ref's error.
	Explain func(catalog.Ref, error) *treev1.Trouble
}

// LinkTrace adds a link to the trace of the caller if the image that it wanted published was published in
// another trace. That happens if the registry's notification was faster.
func (t Tracer) LinkTrace(ctx context.Context, ref catalog.Ref, rec *catalogv1.Record) {
	callerTrace := t.Traceparent(ctx)
	if callerTrace == "" || tracing.Same(callerTrace, rec.GetTraceparent()) {
		return
	}
	_, span := t.StartFrom(ctx, SpanPublish, tracing.From{Link: rec.GetTraceparent()})
	DescribeRecord(span, ref, rec)
	span.Text(tracing.Outcome, outcomeAlready)
	span.End()
}

// DescribeRecord adds a ref and its record to a span.
func DescribeRecord(span *tracing.Span, ref catalog.Ref, rec *catalogv1.Record) {
	if !span.Recorded() {
		return
	}
	span.Text(tracing.Ref, ref.String())
	span.Text(tracing.Digest, rec.GetTarget().GetDigest())
	span.Number(tracing.Revision, int64(rec.GetRevision()))
}

// TracePublish calls do, which proposes a record, in a new span that the record refers to. The span is
// dropped if there is no such record, since another member was first.
func (t Tracer) TracePublish(ctx context.Context, name string, ref catalog.Ref, link, actor string,
	propose func(context.Context) (*catalogv1.Record, error),
) (*catalogv1.Record, error) {
	ctx, span := t.StartFrom(ctx, name, tracing.From{Link: link})
	rec, err := propose(ctx)
	if span == nil {
		return rec, err
	}
	span.Text(tracing.Actor, actor)
	published := rec
	if err != nil {
		published, _ = t.Catalog().Get(ref) // it may exist, and only the answer was lost
	}
	switch {
	case span.Traceparent() == recordTrace(published):
		DescribeRecord(span, ref, published)
		t.EndSpan(ctx, span, ref, nil)
	case err != nil && !errors.Is(err, causes.ErrChanged) && !errors.Is(err, catalog.ErrHeld): // else it is tried again
		span.Text(tracing.Ref, ref.String())
		t.EndSpan(ctx, span, ref, err)
	}
	return rec, err
}

// recordTrace returns the span in which a record was published, or a tombstone was made.
func recordTrace(rec *catalogv1.Record) string {
	if catalog.Tombstone(rec) {
		return rec.GetRemovalTraceparent()
	}
	return rec.GetTraceparent()
}

// TraceCause returns the span that caused a tag to change from the digest that it shows: that of the record,
// as this group should show it. On the way back from a release it is that of the promotion, so that a rollout
// and its rollback are one trace.
func TraceCause(record, desiredRec *catalogv1.Record, group, observed string) string {
	if rollout, isRollback := desired.RolloutOf(record, group, observed); isRollback {
		for _, r := range record.GetReleases() {
			if r.GetRollout() == rollout {
				return r.GetTraceparent()
			}
		}
	}
	if catalog.Tombstone(record) {
		return record.GetRemovalTraceparent()
	}
	return desiredRec.GetTraceparent()
}

// EndSpan ends a span with the outcome that an error stands for.
func (t Tracer) EndSpan(ctx context.Context, span *tracing.Span, ref catalog.Ref, err error) {
	switch {
	case !span.Recorded(), err == nil:
	case errors.Is(err, causes.ErrChanged), errors.Is(err, causes.ErrWaits),
		errors.As(err, new(transfer.StoppedError)), errors.Is(context.Cause(ctx), causes.ErrDeliveryInterrupted):
		span.Text(tracing.Outcome, outcomeSuperseded)
	case ctx.Err() != nil:
		span.Text(tracing.Outcome, outcomeStopped)
	default:
		span.Fail(t.Explain(ref, err).GetCause(), wording.Error(err))
	}
	span.End()
}
