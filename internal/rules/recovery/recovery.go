// Package recovery decides which tags and settings are newer after headquarters was restored from a backup.
//
// An epoch is one history of the catalog. A restore starts a new epoch with the records of the backup, and the old
// epoch becomes its ancestor. The changes that the old epoch made after the backup are lost: headquarters lacks
// them, but groups may still have them. The rule is that an older change never replaces a newer one, unless a
// person orders that. DESIGN.md has the whole model.
package recovery

import (
	"cmp"
	"hash/crc32"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// CatalogFile is the name of a saved catalog in the data directory. An agent of headquarters that finds this
// file restores the catalog by itself.
const CatalogFile = "restore.catalog"

// IsPending reports whether a headquarters was restored, and the restore is not finished.
func IsPending(r *catalogv1.Recovery) bool {
	return r.GetPhase() != catalogv1.Recovery_PHASE_UNSPECIFIED && !IsReplaced(r)
}

// IsReplaced reports whether a headquarters has learned that a successor has replaced it.
func IsReplaced(r *catalogv1.Recovery) bool { return r.GetPhase() == catalogv1.Recovery_PHASE_REPLACED }

// IsUnfollowed reports whether a restore is finished, and no group has accepted the restored headquarters as
// its own yet.
func IsUnfollowed(r *catalogv1.Recovery) bool {
	return r.GetPhase() == catalogv1.Recovery_PHASE_UNSPECIFIED && len(r.GetAwaitedGroups()) > 0
}

// Catalog is the part of a catalog that this package reads. *catalog.Snapshot implements it.
type Catalog interface {
	// Position returns the catalog's current epoch and revision.
	Position() *catalogv1.Position
	// Ancestors returns the earlier epochs, the oldest first. The position of each is the revision at which
	// its backup was made.
	Ancestors() []*catalogv1.Ancestor
}

// History is an epoch together with its ancestors, which are the epochs from which it was restored. It defines
// an order for the changes of all these epochs, including the lost changes. A change is identified by its
// epoch and its revision, in a catalogv1.Decision. If the change chose an image for a tag, the Decision also
// has the digest of that image.
//
// For example, epoch A is saved at revision 100, continues to 120, and is then restored as epoch B. A is now
// an ancestor with the revision 100, and its changes 101 to 120 are lost. They are earlier than each
// change of B, because epochs are compared before revisions. Below feature level 12, B uses the revision 101 again.
type History struct {
	Epoch     string
	Ancestors []*catalogv1.Ancestor // oldest first
}

// HistoryOf returns the history of a catalog.
func HistoryOf(c Catalog) History { return History{c.Position().GetEpoch(), c.Ancestors()} }

// hasRestore reports whether headquarters was ever restored in this history.
func (h History) hasRestore() bool { return len(h.Ancestors) > 0 }

// ancestorIndex returns the index of an epoch in h.Ancestors, or -1 if it is not an ancestor.
func (h History) ancestorIndex(epoch string) int {
	return slices.IndexFunc(h.Ancestors, func(a *catalogv1.Ancestor) bool { return a.GetPosition().GetEpoch() == epoch })
}

// rank returns a number by which epochs can be sorted, the oldest first. The empty epoch is the oldest. An
// unknown epoch comes from another restore, so it is later than the ancestors, but earlier than h.Epoch.
func (h History) rank(epoch string) int {
	i := h.ancestorIndex(epoch)
	switch {
	case epoch == "":
		return -1
	case epoch == h.Epoch:
		return len(h.Ancestors) + 1
	case i >= 0:
		return i
	}
	return len(h.Ancestors)
}

// Compare returns a negative number if x is the earlier change, a positive number if y is, and otherwise 0. A
// nil change is the earliest.
func (h History) Compare(x, y *catalogv1.Decision) int {
	return cmp.Or(
		cmp.Compare(h.rank(x.GetEpoch()), h.rank(y.GetEpoch())),
		cmp.Compare(x.GetRevision(), y.GetRevision()),
	)
}

// IsLost reports whether the history may lack a change because of a restore. That is so in three cases:
//   - The change's epoch is neither h.Epoch nor an ancestor.
//   - The change's epoch is an adopted ancestor.
//   - The change was made after the backup of its epoch.
//
// A change without an epoch or a revision is never lost. Nor is any change if h was never restored.
func (h History) IsLost(change *catalogv1.Decision) bool {
	isUndated := change.GetEpoch() == "" || change.GetRevision() == 0
	if isUndated || !h.hasRestore() {
		return false
	}
	if change.GetEpoch() == h.Epoch {
		return false
	}

	i := h.ancestorIndex(change.GetEpoch())
	if i < 0 {
		return true // The change comes from another restore.
	}

	// Every change of an adopted ancestor may be lost, whatever its revision. "Adopted" means that the next
	// epoch began with the catalog of a group below headquarters instead of a backup, and such a catalog may
	// lack changes of any age.
	ancestor := h.Ancestors[i]
	return ancestor.GetAdopted() || change.GetRevision() > ancestor.GetPosition().GetRevision()
}

// CommonRevision returns the last revision that h shares with another history. It uses the newest ancestor of h
// that the other history has, too. If both were restored from that epoch, they share it up to the earlier
// backup. ok is false if no ancestor of h is part of the other history.
func (h History) CommonRevision(other History) (revision uint64, ok bool) {
	for _, a := range slices.Backward(h.Ancestors) {
		saved := a.GetPosition()
		if saved.GetEpoch() == other.Epoch {
			return saved.GetRevision(), true
		}
		if i := other.ancestorIndex(saved.GetEpoch()); i >= 0 {
			return min(saved.GetRevision(), other.Ancestors[i].GetPosition().GetRevision()), true
		}
	}
	return 0, false
}

// Find returns the decision for a digest from list, or nil if there is none.
func Find(list []*catalogv1.Decision, digest string) *catalogv1.Decision {
	for _, d := range list {
		if d.GetDigest() == digest {
			return d
		}
	}
	return nil
}

// DecisionFor returns the change in which an image of a record was chosen. An empty digest asks for the change
// that decided that the tag should not exist.
func (h History) DecisionFor(rec *catalogv1.Record, digest string) *catalogv1.Decision {
	if d := Find(rec.GetLifecycle().GetDecisions(), digest); d != nil {
		return d
	}

	// An image without a stored decision is as new as the record, which stores its revision but not its epoch.
	return &catalogv1.Decision{Digest: digest, Epoch: h.epochOf(rec.GetRevision()), Revision: rec.GetRevision()}
}

// epochOf returns the epoch in which a revision of the catalog was made. That is the oldest ancestor whose backup
// includes the revision, or else the current epoch.
func (h History) epochOf(revision uint64) string {
	for _, a := range h.Ancestors {
		if revision <= a.GetPosition().GetRevision() {
			return a.GetPosition().GetEpoch()
		}
	}
	return h.Epoch
}

// IsRestored reports whether an image of a record was chosen before the last restore. The record may be nil.
func (h History) IsRestored(rec *catalogv1.Record, digest string) bool {
	if rec == nil || !h.hasRestore() {
		return false
	}
	return h.DecisionFor(rec, digest).GetEpoch() != h.Epoch
}

// KeepsDelivered reports whether a site keeps the image that it has delivered for a tag, although rec now
// assigns it the image wanted. This keeps a restore from moving a tag back. delivered is the change that chose
// the site's image.
func (h History) KeepsDelivered(delivered *catalogv1.Decision, rec *catalogv1.Record, wanted string) bool {
	digest := delivered.GetDigest()
	if !h.IsLost(delivered) {
		return false // Headquarters knows that change, so rec already takes it into account.
	}
	if digest == wanted || slices.Contains(rec.GetLifecycle().GetPurged(), digest) {
		return false
	}

	// The lost change counts only if nothing has been decided against it since. rollback is the change that
	// rolled the delivered image back. It is nil, and so the earliest, if there was none.
	rollback := Find(rec.GetLifecycle().GetWithdrawn(), digest)
	isLaterThanWanted := h.Compare(delivered, h.DecisionFor(rec, wanted)) > 0
	isLaterThanRollback := h.Compare(delivered, rollback) > 0
	return isLaterThanWanted && isLaterThanRollback
}

// IsSuperseded reports whether an image of a record is from before the last restore, and a rollback or a new rollout
// replaces it. Neither of these waits for the image, which may still be on its way back to headquarters, or may be
// lost for good.
func (h History) IsSuperseded(rec *catalogv1.Record, digest string) bool {
	predatesRestore := h.IsRestored(rec, digest) || isRejectedChoice(rec, digest)

	rollback := Find(rec.GetLifecycle().GetWithdrawn(), digest)
	isRolledBack := rollback != nil && h.Compare(rollback, h.DecisionFor(rec, digest)) > 0
	isReplaced := isRolledBack || h.hasRolloutSinceRestore(rec)

	return predatesRestore && isReplaced
}

// hasRolloutSinceRestore reports whether a record has a rollout whose image was chosen after the last restore.
func (h History) hasRolloutSinceRestore(rec *catalogv1.Record) bool {
	// A release assigns an image to some groups. It comes from a rollout or from a staged push.
	for _, release := range rec.GetReleases() {
		isOfRollout := release.GetRollout() != ""
		if isOfRollout && !h.IsRestored(rec, release.GetTarget().GetDigest()) {
			return true
		}
	}
	return false
}

// EpochChecksum returns the checksum that represents an epoch in the report of a site. It is 0 for the empty
// epoch.
func EpochChecksum(epoch string) uint32 { return crc32.ChecksumIEEE([]byte(epoch)) }
