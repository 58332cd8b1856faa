package keeper

import (
	"context"
	"slices"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// reconcileShadow is what is left of reconcileTag in shadow mode. Pushes to headquarters are published, so that the
// sites below have something to compare with. What would be done in the registry is only reported.
//
// Below headquarters nothing is stored. At headquarters the state after a publish is stored as always, but what may
// come from Harbor's replication or a backup is no push and no deletion: then the state is forgotten. So what others
// did meanwhile is neither drift nor a conflict when the mode ends.
func (k *Keeper) reconcileShadow(ctx context.Context, f *facts) error {
	if k.deletedUnseen(f) {
		defer k.Queue.Add(f.key) // with this state, the merge finds the deletion
		return k.MarkDelivered(f.ref, f.rec, f.since)
	}
	v := reconcile.Merge(f.merge)
	if publishes(v.Action) {
		if f.why != work.Prompted { // as in decide
			k.Queue.Add(f.key)
			return nil
		}
		if done, err := k.publishShadow(ctx, f, v); done || err != nil {
			return err
		}
		v = reconcile.Verdict{Action: reconcile.Deliver, Reason: "an older version is here"}
		if f.ours == "" {
			v.Reason = "the tag is missing here"
		}
	}
	switch v.Action {
	case reconcile.None, reconcile.Adopt:
		if f.rec == nil {
			return nil
		}
		if k.Config.Headquarters() && f.why == work.Prompted && !f.rec.GetDeleted() && f.ours == f.rec.GetTarget().GetDigest() {
			if changed, _, err := k.Publisher.PublishReferrers(ctx, f.ref, f.rec); changed || err != nil {
				return err
			}
		}
		k.MarkWatched(f.ref, f.rec.GetRevision())
		return nil
	case reconcile.Foreign:
		return k.leaveForeign(ctx, f)
	}
	if v.Action == reconcile.Deliver && !f.merge.Base.Known { // this site remembers nothing, and needs not
		v.Reason = "it shows another image"
		if f.ours == "" {
			v.Reason = "it is missing there"
		}
	}
	would := "would deliver " + catalog.TagDigest(f.rec)
	why := causes.Shadow(would, v.Reason)
	switch v.Action {
	case reconcile.Remove, reconcile.Trim:
		would = "would delete the tag"
		why = causes.Shadow(would, v.Reason)
	case reconcile.Report, reconcile.Accept:
		would = "would leave the tag as it is"
		why = causes.New(causes.CauseAccepted, "it stays as it is, also after the shadow mode: "+v.Reason, "")
	}
	k.ReportDifference(f.ref, f.rec, f.ours, "accepted", would+": "+v.Reason, why)
	k.lookAgain(f)
	return nil
}

// deletedUnseen reports whether a registry of headquarters has reported the deletion of an image, although the
// store does not say that the registry ever showed it.
func (k *Keeper) deletedUnseen(f *facts) bool {
	return k.Config.Headquarters() && f.ours == "" && f.rec != nil && !f.rec.GetDeleted() &&
		f.merge.BaseRevision < f.rec.GetRevision() && k.History.DeletionReported(f.rec, f.merge.Own) &&
		!k.Node.Catalog().Deletion(f.ref, k.Config.Site).GetRestore()
}

// lookAgain lets a difference be compared again soon while its record is new: Harbor's replication takes longer than the
// record, and nothing says when it has ended. Each wait is as long as the record is old. Later, the sweeps do it.
func (k *Keeper) lookAgain(f *facts) {
	const atLeast, until = time.Second, 5 * time.Minute
	if age := time.Since(f.rec.GetPublishedAt().AsTime()).Abs(); age < until {
		k.Queue.Later(f.key, max(age, atLeast))
	}
}

// publishShadow publishes a push or a deletion. It returns false if that may be the work of Harbor's replication, or of
// a backup, which brings back what was there before.
func (k *Keeper) publishShadow(ctx context.Context, f *facts, v reconcile.Verdict) (done bool, err error) {
	if k.Publisher.Announced.Expects(f.key, f.ours) {
		return true, nil // the check of the announcement brings the ref back
	}
	if err := k.confirm(ctx, f, v); err != nil {
		return true, err
	}
	if v.Action == reconcile.Publish && !slices.Contains(f.rec.GetHistory(), f.ours) {
		return true, k.publish(ctx, f)
	}
	meant, err := k.changedByUser(ctx, f)
	switch {
	case err != nil:
		return true, err
	case meant && v.Action == reconcile.Publish:
		return true, k.publish(ctx, f)
	case meant:
		return true, k.unpublish(ctx, f)
	case f.known && !local.IsOld(f.state):
		return false, k.Store.DeleteRefState(f.ref.String())
	}
	return false, nil
}

// changedByUser reports whether a tag that is gone, or shows an older image again, is known not to come from a backup.
func (k *Keeper) changedByUser(ctx context.Context, f *facts) (bool, error) {
	listed := k.Node.Catalog().Deletion(f.ref, k.Config.Site)
	switch {
	case listed.GetRestore():
		return false, nil
	case f.ours == "" && (listed != nil || k.History.DeletionReported(f.rec, true)): // it was listed for that reason
		return true, nil
	case !f.merge.Own:
		return false, nil
	case f.ours != "" && f.merge.PushedAt.After(f.rec.GetPublishedAt().AsTime()):
		return true, nil
	}
	if newer, err := k.showsNewer(ctx, f); newer || err != nil || f.ours != "" {
		return newer, err
	}
	return k.History.LeftContent(ctx, f.rec)
}

// showsNewer reports whether the registry still shows something that was published from it later than a record. Then
// it was not restored from a backup since. Without the shadow mode, the marker tells that.
func (k *Keeper) showsNewer(ctx context.Context, f *facts) (bool, error) {
	const tries = 3
	n := 0
	for rec := range k.Node.Catalog().Since(f.rec.GetRevision()) {
		if rec.GetOrigin() != k.Config.Site || catalog.Tombstone(rec) || catalog.RefOf(rec) == f.ref {
			continue
		}
		if n++; n > tries {
			break
		}
		shown, err := k.Observe(ctx, catalog.RefOf(rec))
		if err != nil {
			return false, err
		}
		if shown == rec.GetTarget().GetDigest() {
			return true, nil
		}
	}
	return false, nil
}
