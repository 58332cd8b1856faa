package history

import (
	"context"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

// MergeInput returns what this site knows of a ref, for the three-way merge.
func (h *History) MergeInput(ref catalog.Ref, rec *catalogv1.Record, st refs.Stored, observed string) reconcile.Input {
	snap := h.Desired.Catalog()
	settings := snap.Settings()
	pushedAt := h.Refs.LastPush(ref).TimeOf(observed)
	inEpoch := st.InEpochOf(snap).WithoutPrunedRevision(snap, rec)
	in := reconcile.Input{
		Place:          reconcile.Below,
		Ours:           reconcile.Side{Known: true, Digest: observed},
		Base:           reconcile.Side{Known: st.Base != "" || st.BaseRevision > 0, Digest: st.Base},
		BaseRevision:   inEpoch.BaseRevision,
		Intent:         st.Intent,
		IntentRevision: inEpoch.IntentRevision,
		Theirs:         rec,
		Drift:          reconcile.Drift{Changed: settings.GetDrift().GetChanged(), Deleted: settings.GetDrift().GetDeleted()},
		PushedAt:       pushedAt,
		TheirsSeen:     h.Refs.SeenAt(rec),
		ClockBound:     causes.MaxClockDifference,
		Own:            rec.GetOrigin() == h.Config.Site || h.Desired.SharesWith(rec.GetOrigin()),
	}
	if rec.GetDeleted() && catalog.HistoryFull(rec) {
		stored, _ := snap.Get(ref) // a release that has not reached this group, or was rolled back, only looks deleted
		in.HistoryFull = catalog.Tombstone(stored) && desired.ChangedBy(stored) == ""
	}
	if rec != nil && !h.Config.Headquarters() {
		compareWithBackup(&in, snap, st.LastChange(observed))
	}
	if h.Config.Headquarters() {
		in.Place = reconcile.Headquarters
		in.PublishMatch = desired.Publishable(settings.GetPublish(), ref)
		in.Deletes = settings.GetPublish().GetDeletes()
		in.TheirsShown = h.Refs.WasServed(rec)
		in.Existing = h.isOld(ref, rec, st, observed)
		h.compareWithRestored(&in, snap, st)
	}
	in.BaseIsNewer = in.BaseIsNewer || h.awaitsDecision(ref, in, snap)
	return in
}

// compareWithBackup completes the input for a tag whose last change a restore of headquarters has lost.
func compareWithBackup(in *reconcile.Input, snap *catalog.Snapshot, last *catalogv1.Decision) {
	history := recovery.HistoryOf(snap)
	if !history.IsLost(last) {
		return
	}
	movesBack := snap.Recovery().GetMoveBackTo() == history.Epoch
	in.BaseIsNewer = !movesBack && history.Keeps(last, in.Theirs, catalog.TagDigest(in.Theirs))
	if !in.BaseIsNewer && in.Theirs.GetDeleted() && last.GetDigest() != "" {
		// The record does not know the image, but it came from an earlier one. So the deletion applies to it.
		in.BaseRevision = 1
	}
}

// PushedHere reports whether this registry shows a record because it was pushed there. If the registry was
// lost since, this site has delivered it.
func (h *History) PushedHere(rec *catalogv1.Record) bool {
	if rec.GetOrigin() != h.Config.Site && !h.Desired.SharesWith(rec.GetOrigin()) {
		return false
	}
	since := rec.GetPublishedAt().AsTime()
	if seen := h.Refs.SeenAt(rec); !seen.IsZero() && seen.Before(since) {
		since = seen
	}
	return !since.Before(h.LastLoss().At)
}

// DatePush asks Harbor when a tag was pushed, if only the lack of a notification makes that a conflict. It notes the time,
// and reports true, if the push is then the later one. An earlier one stays a conflict, so a wrong clock loses nothing.
func (h *History) DatePush(ctx context.Context, ref catalog.Ref, in reconcile.Input) (bool, error) {
	if !in.PushedAt.IsZero() || reconcile.Merge(in).Action != reconcile.Conflict {
		return false, nil
	}
	knowsOwnPuts := in.Base.Known && !h.Desired.Shared()
	if catalog.HistoryFull(in.Theirs) && !knowsOwnPuts {
		return false, nil // it may be the late delivery of an image that the record no longer names
	}
	pushedAt, err := h.Registry.PushTime(ctx, ref.Repository, ref.Tag, in.Ours.Digest)
	if local.IsTemporary(err) {
		return false, err
	}
	in.PushedAt = pushedAt
	isInFuture := pushedAt.Sub(h.Env.Now()) > in.ClockBound
	if isInFuture || reconcile.Merge(in).Action != reconcile.Publish {
		return false, nil
	}
	h.Refs.NotePush(ref, refs.Push{At: pushedAt, Digest: in.Ours.Digest})
	return true, nil
}
