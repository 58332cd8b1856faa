package publish

import (
	"context"
	"errors"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/agent/internal/telemetry"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
)

// PublishOverwritten publishes a push at headquarters that a delivery to the same tag has overwritten.
// Registries have no compare-and-set, so a client can push between the delivery's last check and its own
// write. The client was told that the push succeeded, and the registry's notification reports it. So every
// acknowledged and reported push is in the catalog's history, or was replaced by a later push at the same
// registry, or is listed as a conflict.
func (p *Publisher) PublishOverwritten(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, st refs.Stored, observed string,
) (done bool, err error) {
	push := p.Refs.LastPush(ref)
	if !p.wasOverwritten(ref, rec, st, observed, push) {
		return false, nil
	}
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
	here, err := p.FindReferrers(ctx, ref, closure.Manifests, nil, p.ReferrersLeft(ref, push.Digest))
	if err != nil {
		return false, err
	}
	// No origin: this registry no longer shows the push, so it is delivered here, too.
	actor := p.ActorOf(ref, push.Digest)
	got, err := p.Tracer.TracePublish(ctx, telemetry.SpanPublish, ref, "", actor, func(ctx context.Context) (*catalogv1.Record, error) {
		return p.Propose(ctx, ref, rec, target, here.Found, "", push.At, actor)
	})
	if err != nil {
		return false, p.leaveUnderRollout(ref, rec, observed, err)
	}
	p.Logger.Info("published a push that a delivery had overwritten",
		"ref", ref.String(), "digest", push.Digest, "revision", got.GetRevision())
	p.Events.Normal("Published", ref.String(), push.Digest+", pushed here during another delivery")
	p.Queue.Add(queue.KeyOf(ref))
	return true, nil
}

// Overwritten reports whether PublishOverwritten has something to publish. It makes no request.
func (p *Publisher) Overwritten(ref catalog.Ref, rec *catalogv1.Record, st refs.Stored, observed string) bool {
	return p.wasOverwritten(ref, rec, st, observed, p.Refs.LastPush(ref))
}

// wasOverwritten reports whether a delivery replaced a push that came in between, and that nothing else has
// published. The push must be newer than the state with which the delivery began.
func (p *Publisher) wasOverwritten(
	ref catalog.Ref, rec *catalogv1.Record, st refs.Stored, observed string, push refs.Push,
) bool {
	digest, at := push.Digest, push.At
	switch {
	case !p.Config.Headquarters(), rec == nil, digest == "", digest == observed:
		return false
	case observed != catalog.TagDigest(rec), st.Base != observed, st.BaseRevision == 0, !at.After(st.At):
		return false
	case digest == rec.GetTarget().GetDigest(), slices.Contains(rec.GetHistory(), digest):
		return false
	case p.History.PushedHere(rec), !p.Desired.Publishes(ref):
		return false
	}
	// If the push is still expected, it was not overwritten.
	return !p.Announced.Expects(queue.KeyOf(ref), observed)
}
