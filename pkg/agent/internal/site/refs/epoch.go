package refs

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// InEpochOf returns the state with the revisions that are valid in the present epoch of the catalog. After
// headquarters was rebuilt, or restored from an old backup, the same numbers belong to other changes. So a
// revision becomes 0 if its epoch is not an ancestor of the present one, or if that ancestor ended before the
// revision. The digests stay true. Without a catalog the state stays as it is.
func (st Stored) InEpochOf(snap *catalog.Snapshot) Stored {
	epoch := snap.Position().GetEpoch()
	if st.Epoch == "" || epoch == "" || st.Epoch == epoch {
		return st
	}
	lastValid := uint64(0) // revision of the old epoch that is part of the present one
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

// WithoutPrunedRevision returns the state without the revision of a tombstone that the catalog has dropped since. Then
// the ref is like a new one, and a push to it is published. With that revision, the catalog would seem to be
// outdated.
func (st Stored) WithoutPrunedRevision(snap *catalog.Snapshot, wanted *catalogv1.Record) Stored {
	if wanted == nil && st.BaseRevision <= snap.Pruned() {
		st.BaseRevision = 0
	}
	return st
}

// MissedDeletion reports, for a ref without a record at headquarters, whether its tombstone was dropped before this site
// applied it.
func (st Stored) MissedDeletion(snap *catalog.Snapshot) bool {
	revision := st.InEpochOf(snap).BaseRevision
	wasDelivered := st.Base != "" && revision > 0
	return wasDelivered && revision <= snap.PrunedEarly() && snap.NeverLostRecords()
}

// LastChange returns the change of the catalog that this site has carried out last for a tag, which shows a digest now.
func (st Stored) LastChange(observed string) *catalogv1.Decision {
	if st.Intent != "" && st.Intent == observed {
		return &catalogv1.Decision{Digest: st.Intent, Epoch: st.Epoch, Revision: st.IntentRevision}
	}
	return &catalogv1.Decision{Digest: st.Base, Epoch: st.Epoch, Revision: st.BaseRevision}
}

// epochAndRevision returns the epoch and the revision of a record. The revision is 0 if its epoch is not known. A record that a
// restored catalog is just replacing belongs to the saved epoch, so the site still knows afterwards that it is ahead.
func epochAndRevision(snap *catalog.Snapshot, wanted *catalogv1.Record) (epoch string, revision uint64) {
	history := recovery.HistoryOf(snap)
	if snap.EpochOf(wanted) != "" {
		return history.Epoch, wanted.GetRevision()
	}
	if len(history.Ancestors) == 0 {
		return history.Epoch, 0
	}
	return history.Ancestors[len(history.Ancestors)-1].GetPosition().GetEpoch(), wanted.GetRevision()
}
