package history

import (
	"context"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// MergeInput returns the input of reconcile.Merge for a ref. That three-way merge compares the registry
// (Ours), the catalog (Theirs), and the digest that this site has last delivered or published (Base). Intent
// is a digest that this site has begun to put, without recording the result yet.
//
// rec is the record as it applies to this site's group, or nil. st is the stored state of the ref. observed is
// the digest that the registry serves for the tag, or empty if the tag is missing.
func (h *History) MergeInput(ref catalog.Ref, rec *catalogv1.Record, st refs.Stored, observed string) reconcile.Input {
	snap := h.Desired.Catalog()
	settings := snap.Settings()
	lastPush := h.Refs.LastPush(ref)

	// The merge compares the stored revisions with that of the record. So they count as 0 if they belong to
	// another history of the catalog, or to a deletion that the catalog no longer remembers.
	revisions := st.InEpochOf(snap).WithoutPrunedRevision(snap, rec)
	in := reconcile.Input{
		Place:          reconcile.Below,
		Ours:           reconcile.Side{Known: true, Digest: observed},
		Base:           reconcile.Side{Known: st.Base != "" || st.BaseRevision > 0, Digest: st.Base},
		BaseRevision:   revisions.BaseRevision,
		Intent:         st.Intent,
		IntentRevision: revisions.IntentRevision,
		Theirs:         rec,
		Drift:          reconcile.Drift{Changed: settings.GetDrift().GetChanged(), Deleted: settings.GetDrift().GetDeleted()},
		PushedAt:       lastPush.TimeOf(observed),
		TheirsSeen:     h.Refs.SeenAt(rec),
		ClockBound:     causes.MaxClockDifference,
		Own:            h.isFromThisRegistry(rec),
	}

	// If a push without an admission is gone again, the tag says nothing about the image from before it. In particular,
	// whoever deletes that push has not deleted the published image. So the merge starts without a base.
	isPushGone := observed == "" || observed == st.Base
	if st.Displaced && isPushGone {
		in.Base = reconcile.Side{}
	}

	// The notification of a delivery that this site has forgotten may arrive late, with a time that is too late as well.
	// That time must not turn the delivery into a new push.
	isForgottenDelivery := !in.Base.Known && lastPush.ByAgent && slices.Contains(rec.GetHistory(), observed)
	if isForgottenDelivery {
		in.TheirsSeen = time.Time{}
	}

	// The history of a record lists the earlier digests of its tag, up to a limit. If it is full, older digests
	// may be missing. The merge must know that only for a real deletion.
	in.HistoryFull = rec.GetDeleted() && catalog.HistoryFull(rec) && isReallyDeleted(snap, ref)

	if h.Config.Headquarters() {
		// Only headquarters publishes pushes and deletions, so only it needs the facts that decide about them.
		in.Place = reconcile.Headquarters
		in.PublishMatch = desired.IsPublishable(settings.GetPublish(), ref)
		in.Deletes = settings.GetPublish().GetDeletes()
		// TheirsShown means that this site has seen the tag point to the record's image.
		in.TheirsShown = h.Refs.WasServed(rec)
		in.Existing = h.isOld(ref, rec, st, observed)
		h.adjustForRestoreAtHeadquarters(&in, snap, st)
	} else if rec != nil {
		adjustForRestoreBelow(&in, snap, st.LastChange(observed))
	}

	// If headquarters was restored from a backup, a person may have to choose the image of the ref. Until then,
	// BaseIsNewer makes the tag keep its image.
	in.BaseIsNewer = in.BaseIsNewer || h.awaitsDecision(ref, in, snap)
	return in
}

// isFromThisRegistry reports whether the origin of a record is this site, or a site that shares its registry.
func (h *History) isFromThisRegistry(rec *catalogv1.Record) bool {
	return rec.GetOrigin() == h.Config.Site || h.Desired.SharesWith(rec.GetOrigin())
}

// isReallyDeleted reports whether a tag is deleted for all groups, and not by a rollout. A tag also looks
// deleted to a group if its release has not reached that group, or was rolled back.
func isReallyDeleted(snap *catalog.Snapshot, ref catalog.Ref) bool {
	record, _ := snap.Get(ref)
	return catalog.Tombstone(record) && desired.ChangedBy(record) == ""
}

// adjustForRestoreBelow adjusts the input at a site below headquarters, after headquarters was restored from a
// backup. lastChange is the last change that this site made to the tag. Nothing is adjusted unless the restore
// has lost that change.
func adjustForRestoreBelow(in *reconcile.Input, snap *catalog.Snapshot, lastChange *catalogv1.Decision) {
	epochs := recovery.HistoryOf(snap)
	if !epochs.IsLost(lastChange) {
		return
	}

	// The site may keep its newer image, unless a person has ordered the group to move back to the backup.
	movesBack := snap.Recovery().GetMoveBackTo() == epochs.Epoch
	in.BaseIsNewer = !movesBack && epochs.KeepsDelivered(lastChange, in.Theirs, catalog.TagDigest(in.Theirs))
	if in.BaseIsNewer {
		return
	}

	deliveredImage := lastChange.GetDigest() != ""
	if deliveredImage && in.Theirs.GetDeleted() {
		// The deleted record does not list this site's image, but that image came from a lost record of the
		// ref. Any revision above 0 tells the merge so, and the deletion then applies to the image.
		in.BaseRevision = 1
	}
}

// PushedHere reports whether this registry has the image of a record because a client pushed it here. It
// returns false if the registry was lost after the push, since the agent must then have delivered the image.
func (h *History) PushedHere(rec *catalogv1.Record) bool {
	if !h.isFromThisRegistry(rec) {
		return false
	}

	// The push came before the record was published, and before this site saw the record. So the earlier of the
	// two times is the better estimate.
	pushedAt := rec.GetPublishedAt().AsTime()
	if seen := h.Refs.SeenAt(rec); !seen.IsZero() && seen.Before(pushedAt) {
		pushedAt = seen
	}
	return !pushedAt.Before(h.LastLoss().At)
}

// DatePush tries to resolve a conflict that exists only because no notification has reported the time of a
// push. It asks Harbor for that time. If the push is later than the record, DatePush notes the time. noted is
// then true, and the caller must build the input again. An earlier push stays a conflict, so that a wrong clock
// can't lose an image.
func (h *History) DatePush(ctx context.Context, ref catalog.Ref, in reconcile.Input) (noted bool, _ error) {
	if !in.PushedAt.IsZero() || reconcile.Merge(in).Action != reconcile.Conflict {
		return false, nil
	}
	if h.mayBeEarlierDelivery(in) {
		return false, nil
	}

	pushedAt, err := h.Registry.PushTime(ctx, ref.Repository, ref.Tag, in.Ours.Digest)
	if local.IsTemporary(err) {
		return false, err
	}

	// After any other error, pushedAt is zero, and the conflict stays.
	in.PushedAt = pushedAt
	isInFuture := pushedAt.Sub(h.Env.Now()) > in.ClockBound
	if isInFuture || reconcile.Merge(in).Action != reconcile.Publish {
		return false, nil
	}

	h.Refs.NotePush(ref, refs.Push{At: pushedAt, Digest: in.Ours.Digest})
	return true, nil
}

// mayBeEarlierDelivery reports whether an agent, and not a client, may have put the conflicting image into the
// registry. Usually the record's history would show that, but a full history may have dropped the digest. The
// site can then rule it out only if it has its stored state, and no other site writes to its storage.
func (h *History) mayBeEarlierDelivery(in reconcile.Input) bool {
	knowsAllDeliveries := in.Base.Known && !h.Desired.IsStorageShared()
	return catalog.HistoryFull(in.Theirs) && !knowsAllDeliveries
}
