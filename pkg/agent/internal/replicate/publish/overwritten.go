package publish

import (
	"context"
	"errors"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/admission"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// RecoverOverwritten recovers a push at headquarters that a delivery to the same tag has overwritten. It
// publishes the push, or lists it as a conflict. done is true if the push was published. observed is the
// digest that the registry serves for the tag now, and st is what this site has stored about its last action
// on the tag.
//
// Registries have no compare-and-set, so a client can push between the delivery's last check of the tag and
// its write. The client sees a successful push, and only the registry's notification reveals it to the agent.
// With this recovery, every push that the registry has acknowledged and reported is in the history of its
// record, was replaced by a later push, or is listed as a conflict.
func (p *Publisher) RecoverOverwritten(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, st refs.Stored, observed string,
) (done bool, err error) {
	push, verdict := p.findOverwritten(ref, rec, st, observed)
	switch verdict.Action {
	case reconcile.Publish:
		return p.republish(ctx, ref, rec, observed, push)
	case reconcile.Conflict:
		return false, p.listOverwritten(ctx, ref, rec, push, verdict.Reason)
	}
	return false, nil
}

// republish publishes an overwritten push. It returns false without an error if the registry no longer has the
// pushed image.
func (p *Publisher) republish(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, observed string, push refs.Push,
) (done bool, err error) {
	target, closure, err := p.Content.ReadToPublish(ctx, ref.Repository, push.Digest)
	if errors.Is(err, registry.ErrNotFound) {
		p.Events.Warning("PushOverwritten", ref.String(), push.Digest+
			" was pushed here during another delivery, and the registry no longer has it; push it again")
		p.Refs.ForgetPush(ref, push.Digest)
		return false, nil
	}
	if err != nil {
		return false, err
	}

	// The proposal below has no origin, so it would count as the decision of a person.
	if err := p.checkPushAdmitted(ctx, ref, push.Digest); err != nil {
		return false, p.listIfUnadmitted(ctx, ref, rec, push, err)
	}
	referrers, err := p.FindReferrers(ctx, ref, closure.Manifests, nil /* known */, p.ReferrersLeft(ref, push.Digest))
	if err != nil {
		return false, err
	}

	// The record gets no origin, which would name the site that already has the tag. This registry no longer
	// serves the push under its tag, so the image must be delivered here like at any other site.
	const noOrigin = ""
	actor := webhookActor(push.Actor)
	propose := func(ctx context.Context) (*catalogv1.Record, error) {
		return p.Propose(ctx, ref, rec, target, referrers.Found, noOrigin, push.At, actor)
	}
	published, err := p.Tracer.TracePublish(ctx, telemetry.SpanPublish, ref, "" /* link */, actor, propose)
	if err != nil {
		// A running rollout may prevent the publish. The ref then waits for its end.
		return false, p.leaveUnderRollout(ref, rec, observed, err)
	}

	p.Logger.Info("published a push that a delivery had overwritten",
		"ref", ref.String(), "digest", push.Digest, "revision", published.GetRevision())
	p.Events.Normal("Published", ref.String(), push.Digest+", pushed here during another delivery")
	p.Queue.Add(queue.KeyOf(ref))
	return true, nil
}

// listIfUnadmitted handles the error of the verdict on an overwritten push. No tag has the image, so nobody could end
// its wait by pushing another. So a push that is not admitted is listed as a conflict, for a person to decide.
func (p *Publisher) listIfUnadmitted(ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, push refs.Push, err error) error {
	isRunning := admission.IsRunning(err)
	isFinal := errors.As(err, new(*causes.VerdictError)) || errors.As(err, new(*causes.SubjectError))
	if isRunning || !isFinal {
		return err
	}
	return p.listOverwritten(ctx, ref, rec, push, "a delivery has overwritten the push before it was admitted")
}

// listOverwritten lists an overwritten push as a conflict.
func (p *Publisher) listOverwritten(ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, push refs.Push, reason string) error {
	if err := p.recordLosingPush(ctx, ref, rec, push, reason); err != nil {
		return err
	}
	p.Refs.ForgetPush(ref, push.Digest)
	// The agent still waits for the registry to serve the push, and would report it as unpublished. Noting
	// the push as served ends that wait.
	p.Announced.NoteServed(queue.KeyOf(ref), push.Digest, time.Now())
	return nil
}

// HasOverwrittenPush reports whether RecoverOverwritten has something to do. It makes no request to the
// registry.
func (p *Publisher) HasOverwrittenPush(ref catalog.Ref, rec *catalogv1.Record, st refs.Stored, observed string) bool {
	_, verdict := p.findOverwritten(ref, rec, st, observed)
	return verdict.Action == reconcile.Publish || verdict.Action == reconcile.Conflict
}

// findOverwritten returns a push that a delivery has overwritten and that is not published. It also returns
// what reconcile.Merge would decide if the tag still pointed to the pushed image. The verdict's action is
// reconcile.None if there is no such push.
func (p *Publisher) findOverwritten(
	ref catalog.Ref, rec *catalogv1.Record, st refs.Stored, observed string,
) (refs.Push, reconcile.Verdict) {
	// A delivery can have overwritten a push only if the registry serves the record's image, and this site has
	// stored that image as its last action.
	servesRecord := rec != nil && observed == catalog.TagDigest(rec)
	// Base is the digest that this site last delivered, published or found correct under the tag.
	isDelivered := st.Base == observed && st.BaseRevision > 0
	if !p.Config.Headquarters() || !servesRecord || !isDelivered {
		return refs.Push{}, reconcile.Verdict{}
	}

	// This site has seen the push under the tag, and has delivered nothing since. So a client has taken it back.
	if st.Displaced {
		return refs.Push{}, reconcile.Verdict{}
	}

	// There must be a push during that delivery. It needs no recovery if the record has or had its image, or
	// if the record itself comes from a push to this registry.
	push := p.Refs.PushDuringDelivery(ref, st)
	if push.Digest == "" || push.IsIn(rec) || p.History.PushedHere(rec) {
		return refs.Push{}, reconcile.Verdict{}
	}

	// If the registry is still expected to serve the push, the push was not overwritten.
	if !p.Desired.Publishes(ref) || p.Announced.Expects(queue.KeyOf(ref), observed) {
		return refs.Push{}, reconcile.Verdict{}
	}

	// Ours is the tag in this registry, and Theirs is the record in the catalog.
	return push, reconcile.Merge(reconcile.Input{
		Place:        reconcile.Headquarters,
		PublishMatch: true,
		ClockBound:   causes.MaxClockDifference,
		Ours:         reconcile.Side{Known: true, Digest: push.Digest},
		PushedAt:     push.At,
		Theirs:       rec,
		TheirsSeen:   st.At,
	})
}
