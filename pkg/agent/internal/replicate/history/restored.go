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

// This file adjusts the input of the merge after the catalog of headquarters was restored from a backup. A
// restored record can be older than the image in a registry, and must then not replace it. For example, the
// backup has app/web:live at image A, and the registry already serves image B, which was released after the
// backup.
//
// In the input, Ours is the registry's tag, Theirs is the record, and Base is what this site has last
// delivered or published. BaseIsNewer makes the tag keep its image, and Existing keeps that image from being
// published.
//
// Theirs is the record as it applies to this site's group. catalogRecord is the full record in the catalog,
// with the releases of all groups.
//
// A restore starts a new epoch, and recovery.History lists the earlier ones as Ancestors.
// internal/rules/recovery/DESIGN.md describes the model.

// isSuspended reports whether this is a headquarters that must change nothing but its own catalog, as during a restore.
func (h *History) isSuspended() bool { return h.Suspended != nil && h.Suspended() }

// adjustForRestoreAtHeadquarters adjusts the input for a record from the backup that this site has not applied
// yet. The registry may be older or newer than that record, so only a notification proves that a different
// image is a push.
func (h *History) adjustForRestoreAtHeadquarters(in *reconcile.Input, snap *catalog.Snapshot, st refs.Stored) {
	rec := in.Theirs
	epochs := recovery.HistoryOf(snap)
	wanted := catalog.TagDigest(rec)
	observed := in.Ours.Digest
	isApplied := in.BaseRevision > 0
	if isApplied || !epochs.IsRestored(rec, wanted) {
		return
	}

	// The record never counts as this site's own. Even if its publisher had this site's name, it had another
	// registry.
	in.Own = false
	// st.Intent is an image that this site has begun to put.
	servesOtherImage := observed != "" && observed != wanted && observed != st.Intent
	if !servesOtherImage {
		return
	}

	isProvenPush := h.isStoredPush(st) || in.PushedAt.After(catalog.OrderedAt(rec))
	if isProvenPush {
		// The record becomes the base, so that the merge treats the image as pushed over it.
		in.Base = reconcile.Side{Known: true, Digest: wanted}
		in.BaseRevision = rec.GetRevision()
		in.Existing = false
		return
	}

	// The image is not published if its tag is in the baseline (the list of the tags that the registry already
	// had), or if that list is not made yet.
	in.Existing = in.Existing || st.Existing || !h.HasBaseline(catalog.RefOf(rec).Repository)
	in.BaseIsNewer = mayLackFirstRelease(snap, epochs, rec)
}

// isStoredPush reports whether StorePush has stored a ref's state since the last loss of the registry. Such a
// state has a time, but no digest.
func (h *History) isStoredPush(st refs.Stored) bool {
	hasOnlyTime := st.Known && !st.IsOld() && st.Base == "" && st.Intent == ""
	return hasOnlyTime && st.At.After(h.LastLoss().At)
}

// mayLackFirstRelease reports whether a restored record only looks deleted, because the first release of its
// tag had not reached headquarters when the backup was made. The image in the registry then counts as newer.
func mayLackFirstRelease(snap *catalog.Snapshot, epochs recovery.History, rec *catalogv1.Record) bool {
	ref := catalog.RefOf(rec)
	catalogRecord, _ := snap.Get(ref)
	// A catalog that was adopted from a group below lacks the releases of other groups.
	isAdopted := epochs.Ancestors[len(epochs.Ancestors)-1].GetAdopted()

	// A tombstone is deleted for all groups, so it does not only look deleted.
	if !rec.GetDeleted() || catalog.Tombstone(catalogRecord) {
		return false
	}
	return isAdopted || snap.ActiveRollout(ref) != nil
}

// awaitsDecision reports whether a tag must keep its image at this site, because a restore has left the ref
// undecided and the record offers this group only the image of the backup. A ref is undecided until a person
// chooses among the images that the groups have.
func (h *History) awaitsDecision(ref catalog.Ref, in reconcile.Input, snap *catalog.Snapshot) bool {
	epochs := recovery.HistoryOf(snap)
	observed := in.Ours.Digest
	wasRestored := len(epochs.Ancestors) > 0
	// A person can give up everything that is newer than the backup. Then nothing is undecided.
	movesBack := snap.Recovery().GetMoveBackTo() == epochs.Epoch
	if !wasRestored || movesBack {
		return false
	}

	catalogRecord, _ := snap.Get(ref)

	// A site that has lost its own state can't tell what it has delivered, so the record must explain the image.
	hasLostOwnState := !in.Base.Known && !h.Config.Headquarters()
	if hasLostOwnState && h.awaitsLostWave(epochs, catalogRecord, observed) {
		return true
	}

	// A push at headquarters and a purge change the tag even while the ref is undecided.
	if h.Config.Headquarters() && looksPushed(in, catalogRecord) {
		return false
	}
	wanted := catalog.TagDigest(in.Theirs)
	if wanted == "" && snap.Purged(ref.Repository, observed) {
		return false
	}

	return epochs.KeepsServed(catalogRecord, h.Config.Group, observed, wanted)
}

// looksPushed reports whether the tag points to an image that is not in the record's history, or was pushed
// after the record was published.
func looksPushed(in reconcile.Input, catalogRecord *catalogv1.Record) bool {
	observed := in.Ours.Digest
	isNewImage := observed != "" && !slices.Contains(in.Theirs.GetHistory(), observed)
	return isNewImage || in.PushedAt.After(catalogRecord.GetPublishedAt().AsTime())
}

// awaitsLostWave reports whether the restore has lost the wave (one step of a rollout) that brought an image
// here. That is so if the rollout had not reached this group when the backup was made, and was not rolled back.
func (h *History) awaitsLostWave(epochs recovery.History, catalogRecord *catalogv1.Record, digest string) bool {
	// WithdrawnBy names the release that has the image, but does not give it to this group.
	isNotReleasedHere := desired.WithdrawnBy(catalogRecord, h.Config.Group, digest) != ""
	isRolledBack := recovery.Find(catalogRecord.GetLifecycle().GetWithdrawn(), digest) != nil
	// ShownBy returns the digest that the group should serve.
	wantsBackup := epochs.IsRestored(catalogRecord, catalog.ShownBy(catalogRecord, h.Config.Group))
	return isNotReleasedHere && wantsBackup && !isRolledBack
}
