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

// This file proposes changes of records to the leader. There are three ways to publish an image:
//
//   - Publish starts from a digest. It reads the image and its referrers in this registry, and stores the result.
//   - Propose is for a caller that already has the descriptors of the image and its referrers.
//   - ProposePublish takes the complete message. The other two call it.
//
// Each proposal has the revision of the record that it replaces in Expect, and fails with causes.ErrChanged if the
// record has changed since. actor is the name under which the catalog enters the change, such as "webhook (alice)".

// Publish enters an image of this registry in the catalog, together with its referrers (such as signatures),
// and returns the new record. It checks first that the image is complete.
//
// digest is what the registry served for the ref, and seenAt is a time just before that request. rec is the
// record that the image replaces, or nil. If rec is no longer the current record, Publish returns
// causes.ErrChanged, and the caller must read the tag again.
func (p *Publisher) Publish(
	ctx context.Context, ref catalog.Ref, digest string, rec *catalogv1.Record, actor string, seenAt time.Time,
) (*catalogv1.Record, error) {
	p.History.BeforePublish(ctx, ref.Repository)

	// propose runs within a tracing span, and sets these two variables for the code after it. It locks the ref
	// just before the proposal. The lock is held until the result is stored, so that AwaitPublish can wait for that.
	var referrers *foundReferrers
	unlock := func() {}
	defer func() { unlock() }()

	propose := func(ctx context.Context) (*catalogv1.Record, error) {
		push, found, err := p.describePush(ctx, ref, digest, rec)
		if err != nil {
			return nil, err
		}
		unlockRef, err := p.proposing.Lock(ctx, ref.String())
		if err != nil {
			return nil, err
		}
		referrers, unlock = found, unlockRef
		return p.ProposePublish(ctx, push, actor)
	}
	published, err := p.Tracer.TracePublish(ctx, telemetry.SpanPublish, ref, "" /* link */, actor, propose)
	if err != nil {
		return nil, err
	}
	p.Events.Normal("Published", ref.String(),
		fmt.Sprintf("%s as revision %d, by %s", digest, published.GetRevision(), actor))

	if err := p.noteIfSkipped(ref, rec, published); err != nil {
		return published, err
	}
	// A worker reports the referrers that could not be published, and ends the report of an earlier failure.
	if !referrers.LeftOut.IsEmpty() || p.Refs.Unpublished(ref).GetAttempts() > 0 {
		p.Queue.Add(queue.KeyOf(ref))
	}

	forThisGroup := p.Desired.Project(published)
	if len(forThisGroup.GetReferrers()) > len(referrers.Found) {
		// Another member has published referrers that this registry lacks. So the record does not count as
		// delivered until a worker has put them.
		p.Queue.Add(queue.KeyOf(ref))
		return forThisGroup, nil
	}
	return forThisGroup, p.Refs.MarkDelivered(forThisGroup, seenAt)
}

// describePush reads an image and its referrers in this registry, and returns the message that publishes them
// in place of the record replaced, which may be nil.
func (p *Publisher) describePush(
	ctx context.Context, ref catalog.Ref, digest string, replaced *catalogv1.Record,
) (*catalogv1.Publish, *foundReferrers, error) {
	target, closure, err := p.Content.ReadToPublish(ctx, ref.Repository, digest)
	if err != nil {
		return nil, nil, err
	}
	referrers, err := p.FindReferrers(ctx, ref, closure.Manifests, nil /* known */, p.ReferrersLeft(ref, digest))
	if err != nil {
		return nil, nil, err
	}

	// Without a notification, the time of the push stays unknown. If the time of its discovery were used, the
	// push could win against pushes that really came later.
	pushed, err := p.pushedAt(ref, digest)
	if err != nil {
		return nil, nil, err
	}
	ordered, err := p.orderedAt(ctx, ref, digest, pushed)
	if err != nil {
		return nil, nil, err
	}

	return &catalogv1.Publish{
		Expect:     replaced.GetRevision(),
		Repository: ref.Repository,
		Tag:        ref.Tag,
		Target:     target,
		Referrers:  referrers.Found,
		Origin:     p.Config.Site,
		PushedAt:   wording.Timestamp(pushed),
		OrderedAt:  wording.Timestamp(ordered),
	}, referrers, nil
}

// noteIfSkipped checks whether a push has replaced an image that this site never received. If so, it notes that
// image as skipped and queues the ref, so that the image is fetched later. replaced may be nil.
func (p *Publisher) noteIfSkipped(ref catalog.Ref, replaced, published *catalogv1.Record) error {
	stored, err := p.Refs.Stored(ref)
	if err != nil {
		return err
	}
	// BaseRevision is the last revision that this site has applied to the tag.
	if replaced == nil || stored.BaseRevision >= replaced.GetRevision() {
		return nil
	}

	err = p.Deliverer.NoteSkipped(p.Desired.Project(published))
	p.Queue.Add(queue.KeyOf(ref))
	return err
}

// Undo brings back a deleted tag. rec is its tombstone, the record of the deletion. Undo publishes the last
// image of rec again, at the place that the tag had when the tags of its repository are ordered by age.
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

// MakeUrgent gives the image of a record the urgent priority, and returns the resulting record. If the ref has
// another image by now, or has expired, it changes nothing and returns rec.
func (p *Publisher) MakeUrgent(ctx context.Context, rec *catalogv1.Record, actor string) (*catalogv1.Record, error) {
	ref := catalog.RefOf(rec)
	_, current := p.Desired.Record(ref)
	if current.GetRevision() < rec.GetRevision() {
		return nil, causes.ErrChanged // This member's catalog does not have rec yet.
	}
	if catalog.TagDigest(current) != catalog.TagDigest(rec) || catalog.Expired(current) {
		return rec, nil
	}

	change := &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
		Expect:     current.GetRevision(),
		Repository: ref.Repository,
		Tag:        ref.Tag,
		Target:     current.GetTarget(),
		Urgent:     true,
	}}}
	urgent, _, err := p.proposeRecord(ctx, "publishing", ref, change, actor)
	return cmp.Or(urgent, current), err
}

// Propose proposes to the leader that a ref gets a target, and returns the resulting record. rec is the record
// that it replaces, or nil. origin is this site if its registry serves the target under the tag, and is empty
// otherwise. pushed is the time of the push, or zero if that is unknown.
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

// ProposePublish checks that a push may be published, proposes it to the leader, and returns the resulting
// record. It fills in the fields Traceparent, Children and SubjectPublished of push. The record then refers to the
// tracing span in ctx.
func (p *Publisher) ProposePublish(ctx context.Context, push *catalogv1.Publish, actor string) (*catalogv1.Record, error) {
	push.Traceparent = p.Tracer.Traceparent(ctx)
	ref := catalog.Ref{Repository: push.GetRepository(), Tag: push.GetTag()}

	if err := p.checkPolicyFault(ref, push.GetTarget().GetDigest()); err != nil {
		return nil, err
	}
	if p.CheckProject != nil {
		if err := p.CheckProject(ctx, ref.Repository); err != nil {
			return nil, err
		}
	}
	if err := p.checkAdmitted(ctx, push); err != nil {
		return nil, err
	}

	if p.Desired.Catalog().Level() >= feature.Lifecycle {
		// Children lists the manifests below the target, and only newer catalogs store it. Manifests returns the
		// target itself first.
		push.Children = p.Content.Manifests(push.GetTarget().GetDigest())[1:]
	}
	change := &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: push}}
	rec, changed, err := p.proposeRecord(ctx, "publishing", ref, change, actor)
	if changed && p.Published != nil {
		p.Published(rec, push.GetTarget().GetDigest())
	}
	return rec, err
}

// checkPolicyFault refuses a new image while a policy of its repository is faulty, because the policy may have
// been meant to stage the image, or to require a verifier.
func (p *Publisher) checkPolicyFault(ref catalog.Ref, digest string) error {
	fault := p.Policies().FaultStoppingPush(ref.Repository)
	if fault == "" {
		return nil
	}
	if isSignature := catalog.SignedDigest(ref.Tag) != ""; isSignature {
		return nil
	}

	// A push of the image that all groups already have only adds referrers, and moves no tag.
	current, _ := p.Desired.Catalog().Get(ref)
	if catalog.TagDigest(current) == digest {
		return nil
	}
	return &causes.PolicyError{Ref: ref, Fault: fault}
}

// proposeRecord proposes the change of one record to the leader, and returns the resulting record. changed is
// false if the record already had that content. If the record has changed since the caller read it, the error
// is causes.ErrChanged. operation is the prefix for other errors.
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

	// The span is ended, and thus recorded, only after a success or a real failure. A change that came too late, or that
	// will be proposed again, leaves no span.
	switch {
	case err == nil:
		span.End()
		return results[0].Record, true, nil
	case errors.Is(err, catalog.ErrConflict), errors.Is(err, catalog.ErrStale):
		return nil, false, causes.ErrChanged
	case errors.Is(err, catalog.ErrUnchanged):
		return results[0].Record, false, nil
	case errors.Is(err, catalog.ErrHeld): // The catalog holds a deletion back for now.
		return nil, false, fmt.Errorf("%s: %w", operation, err)
	}

	err = fmt.Errorf("%s: %w", operation, err)
	p.Tracer.EndSpan(ctx, span, ref, err)
	return nil, false, err
}

// Unpublish proposes to delete a ref from the catalog, and returns the resulting tombstone (the record of a
// deletion). origin is empty if somebody has asked for the deletion. It is this site if the tag has only
// vanished from its registry, and the catalog may then refuse the deletion with catalog.ErrHeld.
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

// proposeUnpublish proposes a deletion or a purge, and adds an event if the record has changed.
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
