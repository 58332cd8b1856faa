package reconciler

import (
	"context"
	"slices"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// gatherLapse adds the facts about a tag that is missing at headquarters. Without a marker, a wiped registry would
// look like retention, so its deletions are only reported.
func (k *Reconciler) gatherLapse(f *refFacts, snap *catalog.Snapshot) {
	if !k.Config.Headquarters() || f.observed != "" || f.wanted == nil || snap.Level() < feature.Lifecycle {
		return
	}
	f.MayLapse = k.History.HasMarker()
	f.LapsedElsewhere = slices.ContainsFunc(snap.Members(), func(m *catalogv1.Member) bool {
		return snap.Lapsed(f.ref, m.GetSite())
	})
}

// lapse lists the deletion of a tag that stays deleted here. The image is held if its record must not expire, so that
// other sites still get it.
func (k *Reconciler) lapse(ctx context.Context, f *refFacts) error {
	if !f.Deletion.GetExpires() {
		if err := k.Publisher.ListLapse(ctx, f.wanted); err != nil {
			return err
		}
	}
	if k.Desired.Lasts(f.record) {
		if err := k.Deliverer.HoldContent(ctx, f.wanted); err != nil {
			k.Refs.WantAgain(f.ref, f.wanted.GetRevision())
			return err
		}
	}
	k.markDone(f)
	return nil
}

// leaveExpired leaves the tag of an expired record as it is, and notes if the registry no longer has it.
func (k *Reconciler) leaveExpired(f *refFacts) error {
	if f.observed == "" && f.state.TagMayExist() {
		err := k.Refs.MarkExpiredGone(f.wanted, f.since) // first, so that the last of an image's tags finds no other
		if err == nil && !k.Config.Headquarters() && !f.Unkept && catalog.IsRelease(f.ref.Tag) && !k.Refs.HasSameOrNewer(f.wanted) {
			k.warnDeleted(f, reconcile.Verdict{
				Reason: "the newest image was deleted here, and stays deleted, since it has expired at headquarters"})
		}
		return err
	}
	showsRecord := f.observed != "" && f.observed == catalog.TagDigest(f.wanted)
	isStored := f.state.Base == f.observed && f.state.BaseRevision == f.wanted.GetRevision() && !f.unconfirmed
	if showsRecord && !isStored && !f.Unkept {
		return k.Refs.MarkDelivered(f.wanted, f.since)
	}
	k.markDone(f)
	return nil
}
