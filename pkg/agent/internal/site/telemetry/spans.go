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

// These are the names of spans. docs/reference/telemetry.md explains each of them.
const (
	SpanPublish   = "publish"
	SpanReferrers = "publish referrers"
	SpanUndo      = "undo"
	SpanUnpublish = "unpublish"
	SpanSettle    = "settle conflict"
	SpanPropose   = "propose"

	SpanDeliver = "deliver"
	SpanHold    = "hold"
	SpanRepair  = "repair"
	SpanGather  = "gather manifests"
	SpanBlob    = "put blob"
	SpanTag     = "put tag"
	SpanRemove  = "remove tag"
)

// These are the outcomes of spans that did not fail, but also did not complete their work.
const (
	// outcomeSuperseded means that something has changed in the meantime, and another span follows.
	outcomeSuperseded = "superseded"
	// outcomeStopped means that the agent has ended, or that another part of the work has failed.
	outcomeStopped = "stopped"
	// outcomeAlready means that the image was already published.
	outcomeAlready = "already"
)

// Tracer records spans. The zero value records nothing.
type Tracer struct {
	*tracing.Tracer
	// Catalog returns the current catalog.
	Catalog func() *catalog.Snapshot
	// Explain returns the cause for an error in the work on a ref.
	Explain func(catalog.Ref, error) *treev1.Trouble
}

// LinkTrace links the caller's trace to the trace in which rec was published, if the two differ. That happens
// if the caller asks to publish an image, but the registry's notification has arrived first.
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

// DescribeRecord adds a ref, and the digest and revision of its record, to the attributes of a span. It does
// nothing if the span is not recorded.
func DescribeRecord(span *tracing.Span, ref catalog.Ref, rec *catalogv1.Record) {
	if !span.Recorded() {
		return
	}
	span.Text(tracing.Ref, ref.String())
	span.Text(tracing.Digest, rec.GetTarget().GetDigest())
	span.Number(tracing.Revision, int64(rec.GetRevision()))
}

// TracePublish calls propose in a new span with the given name, and passes on its results. The function must
// propose a record to the catalog, and store the span's traceparent (its W3C ID) in that record. link is the
// traceparent of another span to link to, or empty.
//
// The span has one of three ends:
//   - It succeeds if the published record has the span's traceparent.
//   - It fails if propose has failed, and the attempt will not be repeated.
//   - Otherwise it is dropped, by never ending it: another member published first, or the attempt will be
//     repeated.
func (t Tracer) TracePublish(
	ctx context.Context, name string, ref catalog.Ref, link, actor string,
	propose func(context.Context) (*catalogv1.Record, error),
) (*catalogv1.Record, error) {
	ctx, span := t.StartFrom(ctx, name, tracing.From{Link: link})
	rec, err := propose(ctx)
	if span == nil {
		return rec, err // nothing is traced
	}

	span.Text(tracing.Actor, actor)
	published := rec
	if err != nil {
		published, _ = t.Catalog().Get(ref) // the record may have been committed, and only the answer was lost
	}

	willRetry := errors.Is(err, causes.ErrChanged) || errors.Is(err, catalog.ErrHeld)
	isPublishedHere := span.Traceparent() == recordTrace(published)
	switch {
	case isPublishedHere:
		DescribeRecord(span, ref, published)
		t.EndSpan(ctx, span, ref, nil /* err */)
	case err != nil && !willRetry:
		span.Text(tracing.Ref, ref.String())
		t.EndSpan(ctx, span, ref, err)
	}
	return rec, err
}

// recordTrace returns the traceparent of the span in which a record was published. For a tombstone, the record
// of a deleted tag, it returns that of the span in which the tag was removed.
func recordTrace(rec *catalogv1.Record) string {
	if catalog.Tombstone(rec) {
		return rec.GetRemovalTraceparent()
	}
	return rec.GetTraceparent()
}

// TraceCause returns the traceparent of the span that causes a tag to change at a site. record is the ref's
// record in the catalog, desiredRec is that record as the group should serve it, and observed is the digest
// that the registry serves now.
//
// The cause is usually the span of desiredRec. For a rollback it is the span of the promotion, so that a
// rollout and its rollback are one trace.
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

// isSuperseded reports whether work has ended with err only to be started again: its input has changed, it must
// wait, a budget has stopped the link, or the delivery was interrupted.
func isSuperseded(ctx context.Context, err error) bool {
	return errors.Is(err, causes.ErrChanged) ||
		errors.Is(err, causes.ErrWaits) ||
		errors.As(err, new(transfer.StoppedError)) ||
		errors.Is(context.Cause(ctx), causes.ErrDeliveryInterrupted)
}

// EndSpan ends a span, and sets its outcome or failure according to err.
func (t Tracer) EndSpan(ctx context.Context, span *tracing.Span, ref catalog.Ref, err error) {
	switch {
	case !span.Recorded(), err == nil:
		// There is no outcome to set.
	case isSuperseded(ctx, err):
		span.Text(tracing.Outcome, outcomeSuperseded)
	case ctx.Err() != nil:
		span.Text(tracing.Outcome, outcomeStopped)
	default:
		span.Fail(t.Explain(ref, err).GetCause(), wording.Error(err))
	}
	span.End()
}
