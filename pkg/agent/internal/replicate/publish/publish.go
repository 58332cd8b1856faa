package publish

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Publish publishes the digest that this registry showed under a ref at a time. If rec is no longer the
// current record, it returns ErrChanged, and the caller must read the tag again.
func (p *Publisher) Publish(
	ctx context.Context, ref catalog.Ref, digest string, rec *catalogv1.Record, actor string, seenAt time.Time,
) (*catalogv1.Record, error) {
	p.History.BeforePublish(ctx, ref.Repository)
	var referrers *foundReferrers
	unlock := func() {}
	defer func() { unlock() }() // after the result is stored: see AwaitPublish
	published, err := p.Tracer.TracePublish(ctx, telemetry.SpanPublish, ref, "", actor, func(ctx context.Context) (*catalogv1.Record, error) {
		target, closure, err := p.Content.ReadToPublish(ctx, ref.Repository, digest)
		if err != nil {
			return nil, err
		}
		if referrers, err = p.FindReferrers(ctx, ref, closure.Manifests, nil, p.ReferrersLeft(ref, digest)); err != nil {
			return nil, err
		}
		// Without a notification the time stays unknown. The time of discovery would outrank later pushes.
		pushed, err := p.pushedAt(ref, digest)
		if err != nil {
			return nil, err
		}
		ordered, err := p.orderedAt(ctx, ref, digest, pushed)
		if err != nil {
			return nil, err
		}
		done, err := p.proposing.Lock(ctx, ref.String())
		if err != nil {
			return nil, err
		}
		unlock = done
		return p.ProposePublish(ctx, &catalogv1.Publish{
			Expect:     rec.GetRevision(),
			Repository: ref.Repository,
			Tag:        ref.Tag,
			Target:     target,
			Referrers:  referrers.Found,
			Origin:     p.Config.Site,
			PushedAt:   wording.Timestamp(pushed),
			OrderedAt:  wording.Timestamp(ordered),
		}, actor)
	})
	if err != nil {
		return nil, err
	}
	p.Events.Normal("Published", ref.String(), fmt.Sprintf("%s as revision %d, by %s", digest, published.GetRevision(), actor))
	st, err := p.Refs.Stored(ref)
	if err == nil && rec != nil && st.BaseRevision < rec.GetRevision() { // the push replaces an image that may not have come here
		err = p.Deliverer.NoteSkipped(p.Desired.Project(published))
		p.Queue.Add(queue.KeyOf(ref))
	}
	if err != nil {
		return published, err
	}
	if !referrers.LeftOut.Empty() {
		p.Queue.Add(queue.KeyOf(ref)) // so that they are reported
	}
	published = p.Desired.Project(published)
	if len(published.GetReferrers()) > len(referrers.Found) {
		// Another member has published referrers that this registry lacks. The delivery of the record puts them.
		p.Queue.Add(queue.KeyOf(ref))
		return published, nil
	}
	return published, p.Refs.MarkDelivered(published, seenAt)
}

// Undo publishes the last target of a tombstone again, in the place that it had among the releases.
func (p *Publisher) Undo(ctx context.Context, rec *catalogv1.Record, actor string) (*catalogv1.Record, error) {
	return p.ProposePublish(ctx, &catalogv1.Publish{
		Expect:     rec.GetRevision(),
		Repository: rec.GetRepository(),
		Tag:        rec.GetTag(),
		Target:     rec.GetTarget(),
		Referrers:  rec.GetReferrers(),
		PushedAt:   wording.Timestamp(p.Env.Now()),
		OrderedAt:  rec.GetLifecycle().GetOrderedAt(),
	}, actor)
}

// MakeUrgent makes the image of a record urgent. If the ref has another image by now, it returns the record unchanged.
func (p *Publisher) MakeUrgent(ctx context.Context, rec *catalogv1.Record, actor string) (*catalogv1.Record, error) {
	ref := catalog.RefOf(rec)
	_, current := p.Desired.Record(ref)
	if current.GetRevision() < rec.GetRevision() {
		return nil, causes.ErrChanged // this member has not applied it yet
	}
	if catalog.TagDigest(current) != catalog.TagDigest(rec) || catalog.Expired(current) {
		return rec, nil
	}
	urgent, _, err := p.proposeRecord(ctx, "publishing", ref, &catalogv1.Change{Kind: &catalogv1.Change_Publish{
		Publish: &catalogv1.Publish{
			Expect:     current.GetRevision(),
			Repository: ref.Repository,
			Tag:        ref.Tag,
			Target:     current.GetTarget(),
			Urgent:     true,
		}}}, actor)
	return cmp.Or(urgent, current), err
}

// Propose proposes to publish a target, and returns the resulting record. origin is this site if its registry
// shows the target under the tag, else empty. pushed is zero if the time of the push is unknown.
func (p *Publisher) Propose(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, target *catalogv1.Descriptor,
	referrers []*catalogv1.Descriptor, origin string, pushed time.Time, actor string,
) (*catalogv1.Record, error) {
	return p.ProposePublish(ctx, &catalogv1.Publish{
		Expect:     rec.GetRevision(),
		Repository: ref.Repository,
		Tag:        ref.Tag,
		Target:     target,
		Referrers:  referrers,
		Origin:     origin,
		PushedAt:   wording.Timestamp(pushed),
	}, actor)
}

// ProposePublish proposes a publish. The span in ctx becomes that of the record.
func (p *Publisher) ProposePublish(ctx context.Context, push *catalogv1.Publish, actor string) (*catalogv1.Record, error) {
	push.Traceparent = p.Tracer.Traceparent(ctx)
	ref := catalog.Ref{Repository: push.GetRepository(), Tag: push.GetTag()}
	if fault := p.Policies().StopsPush(ref.Repository); fault != "" && catalog.SignedDigest(ref.Tag) == "" {
		// New referrers of an image that all groups have move no tag.
		if held, _ := p.Desired.Catalog().Get(ref); catalog.TagDigest(held) != push.GetTarget().GetDigest() {
			return nil, &causes.PolicyError{Ref: ref, Fault: fault}
		}
	}
	if p.CheckProject != nil {
		if err := p.CheckProject(ctx, ref.Repository); err != nil {
			return nil, err
		}
	}
	if p.Desired.Catalog().Level() >= feature.Lifecycle {
		push.Children = p.Content.Manifests(push.GetTarget().GetDigest())[1:]
	}
	change := &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: push}}
	rec, changed, err := p.proposeRecord(ctx, "publishing", ref, change, actor)
	if changed && p.Published != nil {
		p.Published(rec, push.GetTarget().GetDigest())
	}
	return rec, err
}

// proposeRecord proposes a change of one record. changed is false if the record was so already.
func (p *Publisher) proposeRecord(
	ctx context.Context, operation string, ref catalog.Ref, change *catalogv1.Change, actor string,
) (rec *catalogv1.Record, changed bool, err error) {
	proposeCtx, span := p.Tracer.Start(ctx, telemetry.SpanPropose)
	proposeCtx, cancel := context.WithTimeout(proposeCtx, member.ProposeTimeout)
	defer cancel()
	results, err := p.Node.Propose(proposeCtx, actor, change)
	if err == nil {
		err = results[0].Err
	}
	switch {
	case err == nil:
		span.End()
		return results[0].Record, true, nil
	// A change that came too late, or that is proposed again later, has no span.
	case errors.Is(err, catalog.ErrConflict), errors.Is(err, catalog.ErrStale):
		return nil, false, causes.ErrChanged
	case errors.Is(err, catalog.ErrUnchanged):
		return results[0].Record, false, nil
	case errors.Is(err, catalog.ErrHeld):
		return nil, false, fmt.Errorf("%s: %w", operation, err)
	}
	err = fmt.Errorf("%s: %w", operation, err)
	p.Tracer.EndSpan(ctx, span, ref, err)
	return nil, false, err
}

// Unpublish proposes to delete a ref from the catalog, and returns the resulting tombstone. origin is this
// site if its registry no longer shows the tag and nobody asked for the deletion: then catalog.ErrHeld may
// refuse it.
func (p *Publisher) Unpublish(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, origin, actor string,
) (*catalogv1.Record, error) {
	propose := func(ctx context.Context) (*catalogv1.Record, error) {
		return p.proposeUnpublish(ctx, ref, &catalogv1.Unpublish{
			Expect:      rec.GetRevision(),
			Repository:  ref.Repository,
			Tag:         ref.Tag,
			Origin:      origin,
			Observed:    origin != "",
			Traceparent: p.Tracer.Traceparent(ctx),
		}, actor)
	}
	return p.Tracer.TracePublish(ctx, telemetry.SpanUnpublish, ref, rec.GetTraceparent(), actor, propose)
}

func (p *Publisher) proposeUnpublish(
	ctx context.Context, ref catalog.Ref, unpublish *catalogv1.Unpublish, actor string,
) (*catalogv1.Record, error) {
	change := &catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: unpublish}}
	rec, changed, err := p.proposeRecord(ctx, "unpublishing", ref, change, actor)
	if changed {
		p.Events.Normal("Unpublished", ref.String(), fmt.Sprintf("revision %d, by %s", rec.GetRevision(), actor))
	}
	return rec, err
}
