package refs

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// In returns the state with the revisions that are valid in the present epoch of the catalog. After
// headquarters was rebuilt, or restored from an old backup, the same numbers belong to other changes. So a
// revision becomes 0 if its epoch is not an ancestor of the present one, or if that ancestor ended before the
// revision. The digests stay true. Without a catalog the state stays as it is.
func (st Stored) In(snap *catalog.Snapshot) Stored {
	now := snap.Position().GetEpoch()
	if st.Epoch == "" || now == "" || st.Epoch == now {
		return st
	}
	last := uint64(0) // revision of the old epoch that is part of the present one
	for _, a := range snap.Ancestors() {
		if p := a.GetPosition(); p.GetEpoch() == st.Epoch {
			last = p.GetRevision()
		}
	}
	if st.BaseRevision > last {
		st.BaseRevision = 0
	}
	if st.IntentRevision > last {
		st.IntentRevision = 0
	}
	st.Epoch = now
	return st
}

// Unpruned returns the state without the revision of a tombstone that the catalog has dropped since. Then
// the ref is like a new one, and a push to it is published. With that revision, the catalog would seem to be
// outdated.
func (st Stored) Unpruned(snap *catalog.Snapshot, wanted *catalogv1.Record) Stored {
	if wanted == nil && st.BaseRevision <= snap.Pruned() {
		st.BaseRevision = 0
	}
	return st
}

// MissedDeletion reports, for a ref without a record at headquarters, whether its tombstone was dropped before this site
// applied it.
func (st Stored) MissedDeletion(snap *catalog.Snapshot) bool {
	revision := st.In(snap).BaseRevision
	wasDelivered := st.Base != "" && revision > 0
	return wasDelivered && revision <= snap.PrunedEarly() && snap.NeverLostRecords()
}

// revisionIn returns a record's revision, or 0 if it is not known to which epoch the revision belongs.
func revisionIn(snap *catalog.Snapshot, wanted *catalogv1.Record) uint64 {
	if snap.EpochOf(wanted) == "" {
		return 0
	}
	return wanted.GetRevision()
}
