package keeper

import (
	"context"
	"errors"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/registry"
)

// decision is what to do about a ref now.
type decision struct {
	reconcile.Verdict

	// postponed: nothing is done now, and the ref comes back into the queue by itself.
	postponed bool
	// freeze keeps the tag as it is until frozenUntil. Only content is delivered. nil: none does.
	freeze      *catalogv1.Freeze
	frozenUntil time.Time
}

// decide returns what to do about a ref: the verdict of the three-way merge, corrected by what only the
// registry or other members know. The order of the steps matters: each relies on those before it, and the
// ones that cost requests come after those that may make them unnecessary.
func (k *Keeper) decide(ctx context.Context, f *facts) (decision, error) {
	v, err := k.correctPlatforms(ctx, f, reconcile.Merge(f.merge))
	if err != nil {
		return decision{}, err
	}
	if f.why != work.Prompted && !leavesAll(v.Action) {
		// A sweep only finds work. Then the ref gets a worker that is not one of the few for sweeps.
		if v.Action == reconcile.Deliver { // it is not delivered, however long it waits for that worker
			k.Progress.Update(f.ref, func(p *treev1.PendingRef) { p.Revision = max(p.Revision, f.rec.GetRevision()) }, true)
		}
		k.Queue.Add(f.key)
		return decision{postponed: true}, nil
	}
	if publishes(v.Action) && k.Publisher.Announced.Expects(f.key, f.ours) {
		// The registry still shows what was there before the push. The check of the announcement brings the
		// ref back.
		return decision{postponed: true}, nil
	}
	if v, err = k.correctLosses(ctx, f, v); err != nil {
		return decision{}, err
	}
	if err := k.confirm(ctx, f, v); err != nil {
		return decision{}, err
	}
	if err := k.checkSigned(f, v); err != nil {
		return decision{}, err
	}
	if v.Action != reconcile.None {
		k.Logger.Debug("decided on a ref", "ref", f.ref.String(), "revision", f.rec.GetRevision(),
			"action", v.Action.String(), "reason", v.Reason)
	}
	if v.Action == reconcile.Conflict && f.merge.PushedAt.IsZero() {
		// The notification that says when it was pushed may be on its way, and then resolves the conflict.
		seen := k.History.Disputed.Since(f.ref.String(), f.ours)
		if wait := history.NotificationDelay - time.Since(seen); wait > 0 {
			k.Queue.Later(f.key, wait)
			return decision{postponed: true}, nil
		}
	}
	if !publishes(v.Action) && !k.Publisher.AwaitsPush(f.key, f.ours) {
		k.Publisher.ClearUnpublished(f.ref, catalog.TagDigest(f.rec))
	}
	if f.changesTag(v) {
		if freeze, until := k.Frozen(f.raw); freeze != nil {
			return decision{Verdict: v, freeze: freeze, frozenUntil: until}, nil
		}
	}
	v, err = k.correctShared(ctx, f, v)
	return decision{Verdict: v}, err
}

// publishes reports whether an action proposes a record or a tombstone.
func publishes(a reconcile.Action) bool { return a == reconcile.Publish || a == reconcile.Unpublish }

// leavesAll reports whether an action changes neither the registry nor the catalog.
func leavesAll(a reconcile.Action) bool {
	switch a {
	case reconcile.None, reconcile.Report, reconcile.Accept, reconcile.Foreign:
		return true
	}
	return false
}

// changesTag reports whether a verdict makes the tag show something else than this site last made it show.
// Restoring that does not count.
func (f *facts) changesTag(v reconcile.Verdict) bool {
	switch v.Action {
	case reconcile.Deliver, reconcile.Conflict:
		want, base := catalog.TagDigest(f.rec), f.merge.Base
		return f.ours != want && !(base.Known && base.Digest == want)
	case reconcile.Remove, reconcile.Trim:
		return true
	}
	return false
}

// correctPlatforms has an index delivered again if the registry lacks platforms of it that this site
// subscribes to. Where another client may have pushed the index, the registry is asked for them.
func (k *Keeper) correctPlatforms(ctx context.Context, f *facts, v reconcile.Verdict) (reconcile.Verdict, error) {
	switch {
	case v.Action != reconcile.None && v.Action != reconcile.Adopt,
		k.Config.Headquarters(), f.merge.Unkept, f.rec.GetDeleted(), !local.IsIndex(f.rec),
		f.ours != f.rec.GetTarget().GetDigest():
		return v, nil
	}
	lacks := !k.HasPlatforms(f.rec, f.state)
	if v.Action == reconcile.Adopt && !f.merge.Base.Known {
		_, _, err := k.Source.ReadClosure(ctx, f.ref.Repository, f.ours)
		if errors.Is(err, registry.ErrUnavailable) || ctx.Err() != nil {
			return v, err
		}
		lacks = errors.Is(err, registry.ErrNotFound)
	}
	if lacks {
		return reconcile.Verdict{Action: reconcile.Deliver,
			Reason: "the registry lacks platforms that this site subscribes to"}, nil
	}
	return v, nil
}

// correctLosses has an image delivered again of which the registry lost something. A tag that is listed and
// shows nothing has lost its manifest, and was not deleted.
func (k *Keeper) correctLosses(ctx context.Context, f *facts, v reconcile.Verdict) (reconcile.Verdict, error) {
	if f.rec == nil || f.rec.GetDeleted() || f.rec.GetRevision() < f.merge.BaseRevision || f.merge.Unkept {
		return v, nil
	}
	id, disputed := f.ref.String(), &k.History.Disputed
	_, incomplete := k.LacksLayers.Why(f.ref, f.ours)
	incomplete = incomplete || k.Source.Repairs.Get(id) > 0
	if f.ours != "" {
		disputed.Forget(id, "")
		if incomplete && f.ours == f.rec.GetTarget().GetDigest() {
			return reconcile.Verdict{Action: reconcile.Deliver, Reason: "something under it was lost"}, nil
		}
		return v, nil
	}
	switch v.Action {
	case reconcile.Deliver:
		return v, nil
	case reconcile.Unpublish, reconcile.Report, reconcile.Accept:
	default:
		if !incomplete {
			return v, nil
		}
	}
	listed, err := k.Auditor.IsListed(ctx, f.ref)
	if err != nil {
		return v, err
	}
	if !listed {
		disputed.Forget(id, "")
		return v, nil
	}
	if wait := DeletionTime - time.Since(disputed.Since(id, "")); wait > 0 {
		k.Queue.Later(f.key, wait)
		return v, errDeleting
	}
	return reconcile.Verdict{Action: reconcile.Deliver, Reason: "the tag is there, and its manifest was lost"}, nil
}

// confirm makes sure that a verdict to publish or unpublish does not come from a registry that was wiped or
// restored a moment ago. Its content looks like deletions and older pushes. The verdict stands without an
// error.
func (k *Keeper) confirm(ctx context.Context, f *facts, v reconcile.Verdict) error {
	surelyPushed := f.rec == nil && !f.merge.PushedAt.IsZero()
	if v.Action != reconcile.Unpublish && (v.Action != reconcile.Publish || surelyPushed) {
		return nil
	}
	lost, err := k.History.CheckMarker(ctx)
	if err != nil {
		return err
	}
	// A loss is reported once. Another worker may have got that report since the facts were gathered.
	if lost || k.distrusted(f) != f.merge.Distrusted {
		return causes.ErrChanged
	}
	return nil
}
