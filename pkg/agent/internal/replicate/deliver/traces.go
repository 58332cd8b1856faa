package deliver

import (
	"context"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/tracing"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// These values of the span attribute tracing.How describe how a blob came into a repository.
const (
	howMounted = "mounted" // from another repository of the same registry
	howFetched = "fetched" // from other sites, or from the spool
	howPresent = "present" // the registry had it
)

// traceRemoval calls remove, which deletes the tag of ref, inside a span.
func (dr *Deliverer) traceRemoval(
	ctx context.Context, ref catalog.Ref, wanted *catalogv1.Record, observed string, remove func(context.Context) error,
) error {
	if dr.Tracer.Tracer == nil {
		return remove(ctx)
	}

	record, _ := dr.Desired.Record(ref)
	from := tracing.From{Parent: telemetry.TraceCause(record, wanted, dr.Config.Group, observed)}
	ctx, span := dr.Tracer.StartFrom(ctx, telemetry.SpanRemove, from)
	telemetry.DescribeRecord(span, ref, wanted)
	span.Text(tracing.Digest, observed)

	err := remove(ctx)
	dr.Tracer.EndSpan(ctx, span, ref, err)
	return err
}

// startDeliverySpan starts the span of a delivery. The span is nil if tracing is off.
func (dr *Deliverer) startDeliverySpan(ctx context.Context, d *delivery) (context.Context, *tracing.Span) {
	if dr.Tracer.Tracer == nil {
		return ctx, nil
	}

	name, from := dr.spanOrigin(d)
	if dr.isRepair(d) {
		// A repair of content that the registry has lost starts a new trace, with a link to the publish.
		name = telemetry.SpanRepair
		from = tracing.From{Link: d.wanted.GetTraceparent(), Anew: true}
	}

	ctx, span := dr.Tracer.StartFrom(ctx, name, from)
	telemetry.DescribeRecord(span, d.ref, d.wanted)
	span.Number(tracing.Attempt, int64(dr.Queue.Failures(queue.KeyOf(d.ref)))+1)
	return ctx, span
}

// spanOrigin returns the name and the parent for the span of a delivery that is no repair. The parent is the
// publish that has caused the delivery.
func (dr *Deliverer) spanOrigin(d *delivery) (name string, from tracing.From) {
	if d.kind.isHold() {
		return telemetry.SpanHold, tracing.From{Parent: d.wanted.GetTraceparent()}
	}

	record, _ := dr.Desired.Record(d.ref)
	return telemetry.SpanDeliver, tracing.From{Parent: telemetry.TraceCause(record, d.wanted, dr.Config.Group, d.observed)}
}

// isRepair reports whether a delivery brings back an image that this registry has had before. For a hold, the
// store must already list that hold. Otherwise this site must have delivered the same revision of the tag.
func (dr *Deliverer) isRepair(d *delivery) bool {
	digest := d.wanted.GetTarget().GetDigest()
	if d.kind.isHold() {
		held, err := dr.Registry.HasHoldIn(dr.Registry.LocationOf(d.ref.Repository, digest), d.ref.Repository, digest)
		return err == nil && held
	}

	// Base and BaseRevision are the digest and the revision that this site has last applied to the tag.
	st, err := dr.Refs.Stored(d.ref)
	return err == nil && st.Base == digest &&
		st.InEpochOf(dr.Desired.Catalog()).BaseRevision == d.wanted.GetRevision()
}

// endDeliverySpan ends the span of a delivery. It drops the span of a hold that had nothing to do, because holds are
// checked after every change of their record.
func (d *delivery) endDeliverySpan(ctx context.Context, span *tracing.Span, err error) {
	didWork := d.progress.askedPeers.Load() || d.progress.wrote.Load()
	if d.kind.isHold() && err == nil && !didWork {
		return
	}

	span.Number(tracing.Present, max(0, d.progress.bytesPresent))
	d.deliverer.Tracer.EndSpan(ctx, span, d.ref, err)
}

// traceBlob calls pushBlob inside a span.
func (d *delivery) traceBlob(ctx context.Context, s reconcile.Step) error {
	ctx, span := d.deliverer.Tracer.Start(ctx, telemetry.SpanBlob)
	err := d.pushBlob(ctx, s, span)
	err = d.asSizeError(s.Digest, err)
	d.deliverer.Tracer.EndSpan(ctx, span, d.ref, err)
	return err
}

// describeBlob adds to a span how a blob came into the repository, and how many bytes each site sent.
func describeBlob(span *tracing.Span, req transfer.Request, mounted, fetched bool, sent map[string]int64) {
	if !span.Recorded() {
		return
	}

	span.Text(tracing.Blob, req.Digest)
	span.Number(tracing.Size, req.Size)
	switch {
	case mounted:
		span.Text(tracing.How, howMounted)
		return
	case !fetched:
		span.Text(tracing.How, howPresent)
		return
	}

	span.Text(tracing.How, howFetched)
	sites := refs.SendersBySize(sent)
	counts := make([]int64, len(sites))
	for i, s := range sites {
		counts[i] = sent[s]
	}
	span.Texts(tracing.Sources, sites)
	span.Numbers(tracing.Bytes, counts)
}

// contentTrace returns the traceparent (the W3C trace context) of the newest release of a digest. If the
// digest has no release, it returns the traceparent of the record's publish.
func contentTrace(record *catalogv1.Record, digest string) string {
	for _, r := range slices.Backward(record.GetReleases()) {
		if r.GetTarget().GetDigest() == digest {
			return r.GetTraceparent()
		}
	}
	return record.GetTraceparent()
}
