package history

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/reconcile"
)

func (h *History) isSuspended() bool { return h.Suspended != nil && h.Suspended() }

// compareWithRestored completes the input at headquarters for a restored record that this site has not applied yet. The
// registry may be older or newer than that record. So only a notification proves a push.
func (h *History) compareWithRestored(in *reconcile.Input, snap *catalog.Snapshot, st refs.Stored) {
	rec := in.Theirs
	history := recovery.HistoryOf(snap)
	wanted := catalog.TagDigest(rec)
	observed := in.Ours.Digest
	if in.BaseRevision > 0 || !history.IsRestored(rec, wanted) {
		return
	}
	in.Own = false // the site that has published it had the same name, but another registry
	if observed == "" || observed == wanted || observed == st.Intent {
		return
	}
	storedPush := st.Known && !st.IsOld() && st.Base == "" && st.Intent == "" && st.At.After(h.LastLoss().At)
	if storedPush || in.PushedAt.After(catalog.OrderedAt(rec)) {
		in.Base = reconcile.Side{Known: true, Digest: wanted}
		in.BaseRevision = rec.GetRevision()
		in.Existing = false
		return
	}
	ref := catalog.RefOf(rec)
	in.Existing = in.Existing || st.Existing || !h.HasBaseline(ref.Repository)

	// A first release that had not reached headquarters, as far as the saved catalog knew, only looks deleted.
	stored, _ := snap.Get(ref)
	isAdopted := history.Ancestors[len(history.Ancestors)-1].GetAdopted()
	in.BaseIsNewer = rec.GetDeleted() && !catalog.Tombstone(stored) && (isAdopted || snap.ActiveRollout(ref) != nil)
}

// awaitsDecision reports whether an undecided tag stays as it is here, since the record has only the backup's image for it.
func (h *History) awaitsDecision(ref catalog.Ref, in reconcile.Input, snap *catalog.Snapshot) bool {
	history := recovery.HistoryOf(snap)
	observed := in.Ours.Digest
	if len(history.Ancestors) == 0 || snap.Recovery().GetMoveBackTo() == history.Epoch {
		return false
	}
	stored, _ := snap.Get(ref)
	isNewImage := observed != "" && !slices.Contains(in.Theirs.GetHistory(), observed)
	hasForgotten := !in.Base.Known && !h.Config.Headquarters()
	if hasForgotten && h.awaitsLostWave(history, stored, observed) {
		return true
	}
	isPush := h.Config.Headquarters() && (isNewImage || in.PushedAt.After(stored.GetPublishedAt().AsTime()))
	wanted := catalog.TagDigest(in.Theirs)
	removesPurged := wanted == "" && isPurgedFrom(snap, stored, observed)
	return !isPush && !removesPurged && history.Stays(stored, h.Config.Group, observed, wanted)
}

// isPurgedFrom reports whether a purge lists an image, and a record does not keep it.
func isPurgedFrom(snap *catalog.Snapshot, record *catalogv1.Record, digest string) bool {
	pin, _ := snap.Get(catalog.PinRef(record.GetRepository(), digest))
	isImage := func(image catalog.Target) bool { return image.Descriptor.GetDigest() == digest }
	return catalog.Purges(pin, digest) && !slices.ContainsFunc(catalog.Content(record), isImage)
}

// awaitsLostWave reports whether an image is that of a restored rollout, whose wave for this group the backup lacks.
func (h *History) awaitsLostWave(history recovery.History, record *catalogv1.Record, digest string) bool {
	isNotReleasedHere := desired.WithdrawnBy(record, h.Config.Group, digest) != ""
	isRolledBack := recovery.Find(record.GetLifecycle().GetWithdrawn(), digest) != nil
	wantsBackup := history.IsRestored(record, catalog.ShownBy(record, h.Config.Group))
	return isNotReleasedHere && wantsBackup && !isRolledBack
}
