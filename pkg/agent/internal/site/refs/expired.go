package refs

import (
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// TagMayExist reports whether the registry may have the tag, according to the stored state: this site has
// delivered it (Base), was about to put it (Intent), or has found it there when the agent was installed
// (Existing).
func (st Stored) TagMayExist() bool { return st.Base != "" || st.Intent != "" || st.Existing }

// MarkExpiredGone stores that the registry no longer has the tag of an expired record, and makes the ref synced.
// A record expires when headquarters deletes its tag, but lets the other sites keep it. The tag was seen to be
// missing after the time checkedAfter. If the record stops being expired, the tag is delivered like a new one.
func (t *Table) MarkExpiredGone(wanted *catalogv1.Record, checkedAfter time.Time) error {
	ref := catalog.RefOf(wanted)
	snap := t.deps.Desired.Catalog()
	st := store.RefState{At: checkedAfter} // it has no Base, since the tag does not exist
	st.Epoch, st.BaseRevision = epochAndRevision(snap, wanted)
	if err := t.put(ref, st); err != nil {
		return err
	}

	t.Written.Set()
	t.Dismiss(ref, wanted.GetRevision())
	return nil
}

// HasSameOrNewer reports whether this site may have a substitute for wanted in the same repository: a tag with
// the same image, or a newer tag. It relies on the stored states. The tags of signatures and pins do not
// count.
func (t *Table) HasSameOrNewer(wanted *catalogv1.Record) bool {
	for other := range t.deps.Desired.Catalog().Releases(wanted.GetRepository()) {
		isNewer := catalog.CompareAge(other, wanted) < 0
		if !isNewer && !desired.HasContent(other, catalog.TagDigest(wanted)) {
			continue
		}
		if st, _ := t.Stored(catalog.RefOf(other)); st.TagMayExist() {
			return true
		}
	}
	return false
}

// ForgetPruned removes the stored states of tags that are gone, once the catalog has pruned (removed) their
// tombstones. A tombstone is the record of a deleted tag.
func (t *Table) ForgetPruned(snap *catalog.Snapshot) error {
	var ids []string
	err := t.Each(func(ref catalog.Ref, st Stored) bool {
		if _, hasRecord := snap.Get(ref); !hasRecord && st.isPruned(snap) {
			ids = append(ids, ref.String())
		}
		return true
	})
	if err != nil {
		return err
	}

	// A state may have changed since it was read, so it is checked again. An empty state removes the entry.
	return t.deps.Store.UpdateRefStates(ids, func(_ string, st store.RefState, _ bool) (store.RefState, bool) {
		write := Stored{RefState: st}.isPruned(snap)
		return store.RefState{}, write
	})
}

// isPruned reports whether the state describes a tag that is gone, and comes from a revision up to which the
// catalog has pruned its tombstones.
func (st Stored) isPruned(snap *catalog.Snapshot) bool {
	if st.TagMayExist() {
		return false
	}
	comesFromRecord := st.BaseRevision > 0
	return comesFromRecord && st.BaseRevision <= snap.Pruned()
}
