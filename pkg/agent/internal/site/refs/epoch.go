package refs

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// The stored state of a ref names two changes of its tag, each with a digest and the revision of its record.
// The "base" is the last change that this site has applied. The "intent" is a change that it was about to
// apply. This file decides whether those revisions still have a meaning after the catalog was restored or
// pruned.
//
// A tombstone is the record of a deleted tag. The catalog later prunes (removes) it.

// InEpochOf returns the state with only those revisions that are valid in the epoch of snap.
//
// An epoch is one history of the catalog, and its ancestors are the earlier epochs that it continues. After
// headquarters was rebuilt, or restored below feature level 12, the same revision numbers belong to other changes.
//
// So a revision becomes 0 if its epoch is not an ancestor of the current epoch, or if that ancestor ended before
// the revision. For example, after a backup at revision 100 was restored, revision 90 stays, and 110 becomes 0. The
// digests remain valid.
//
// The state is returned unchanged if it has no epoch, or if the site has no catalog yet.
func (st Stored) InEpochOf(snap *catalog.Snapshot) Stored {
	epoch := snap.Position().GetEpoch()
	if st.Epoch == "" || epoch == "" || st.Epoch == epoch {
		return st
	}

	// lastValid is the last revision of the stored epoch that is also part of the current epoch.
	lastValid := uint64(0)
	for _, ancestor := range snap.Ancestors() {
		if p := ancestor.GetPosition(); p.GetEpoch() == st.Epoch {
			lastValid = p.GetRevision()
		}
	}

	if st.BaseRevision > lastValid {
		st.BaseRevision = 0
	}
	if st.IntentRevision > lastValid {
		st.IntentRevision = 0
	}
	st.Epoch = epoch
	return st
}

// WithoutPrunedRevision returns the state with BaseRevision set to 0 if that revision belongs to a pruned
// tombstone. wanted is the ref's record, or nil.
//
// With BaseRevision 0, the ref counts as new, and a push to it is published. If the revision stayed, the
// catalog would seem to be older than this site's content.
func (st Stored) WithoutPrunedRevision(snap *catalog.Snapshot, wanted *catalogv1.Record) Stored {
	// Pruned is the revision up to which the catalog has removed its tombstones.
	if wanted == nil && st.BaseRevision <= snap.Pruned() {
		st.BaseRevision = 0
	}
	return st
}

// MissedDeletion reports whether the catalog has pruned the tombstone of a ref before this site applied it.
// Call it only at headquarters, for a ref that has no record.
func (st Stored) MissedDeletion(snap *catalog.Snapshot) bool {
	revision := st.InEpochOf(snap).BaseRevision
	wasDelivered := st.Base != "" && revision > 0
	if !wasDelivered {
		return false
	}

	// A prune usually waits until all sites have applied the tombstones. PrunedEarly is the revision of the last
	// prune that did not.
	if revision > snap.PrunedEarly() {
		return false
	}
	// A missing record proves a deletion only if headquarters has never lost records.
	return snap.NeverLostRecords()
}

// LastChange returns the last change of the catalog that this site has applied to a tag. observed is the
// digest that the tag points to now. It shows whether a stored intent was carried out.
func (st Stored) LastChange(observed string) *catalogv1.Decision {
	if st.Intent != "" && st.Intent == observed {
		return &catalogv1.Decision{Digest: st.Intent, Epoch: st.Epoch, Revision: st.IntentRevision}
	}
	return &catalogv1.Decision{Digest: st.Base, Epoch: st.Epoch, Revision: st.BaseRevision}
}

// epochAndRevision returns the epoch and the revision to store for a record. Normally these are the current
// epoch and the record's revision.
//
// While a restored catalog is replacing the records, the epoch of a record that is not replaced yet is
// unknown. Such a record is assigned to the last ancestor, which is the epoch of the backup. So the site can
// still detect afterwards that its content is newer than the backup. If there is no ancestor, the revision is
// 0.
func epochAndRevision(snap *catalog.Snapshot, wanted *catalogv1.Record) (epoch string, revision uint64) {
	history := recovery.HistoryOf(snap)
	if isEpochKnown := snap.EpochOf(wanted) != ""; isEpochKnown {
		return history.Epoch, wanted.GetRevision()
	}
	if len(history.Ancestors) == 0 {
		return history.Epoch, 0
	}
	backup := history.Ancestors[len(history.Ancestors)-1]
	return backup.GetPosition().GetEpoch(), wanted.GetRevision()
}
