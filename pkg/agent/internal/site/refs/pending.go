package refs

import (
	"iter"
	"maps"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/sorted"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// pendingRefs is the index of the entries that are pending. There may be a million, so no reader visits them under
// Table.mu.
type pendingRefs struct {
	all     sorted.Set[*treev1.PendingRef]     // by name; a copy is cheap
	changed map[catalog.Ref]*treev1.PendingRef // since the last TakeChanges
	counts  map[string]int                     // by countedState
}

func refOf(p *treev1.PendingRef) catalog.Ref {
	return catalog.Ref{Repository: p.Repository, Tag: p.Tag}
}

func newPendingRefs() pendingRefs {
	byName := func(x, y *treev1.PendingRef) bool { return refOf(x).Compare(refOf(y)) < 0 }
	return pendingRefs{sorted.New(byName),
		map[catalog.Ref]*treev1.PendingRef{}, map[string]int{}}
}

// countedState returns the state of a ref for the metrics. A refused ref counts as failed while it is tried again, as the
// tree has it: an alert waits for it to stay.
func countedState(p *treev1.PendingRef) string {
	if p.GetRefused() {
		return Failed
	}
	return p.GetState()
}

func (s *pendingRefs) replace(ref catalog.Ref, before, after *treev1.PendingRef) {
	s.changed[ref] = after
	if before != nil {
		s.counts[countedState(before)]--
	}
	if after != nil {
		s.counts[countedState(after)]++
		s.all.Set(after)
	} else if before != nil {
		s.all.Delete(before)
	}
}

// reported returns what the site reports of a ref. An unpublished change replaces its report, unless only referrers are
// new.
func (e *entry) reported() *treev1.PendingRef {
	switch {
	case e == nil:
		return nil
	case e.unpublished.isReported() && (e.pending == nil || !e.unpublished.GetReferrers()):
		return e.unpublished.PendingRef
	}
	return e.pending
}

// TakeChanges returns what the site reports of the refs that may have changed since the last call, and of some more. nil
// means that a ref is synced. It also returns the revision that was reached then. Only one part may call it.
func (t *Table) TakeChanges(extra ...catalog.Ref) (map[catalog.Ref]*treev1.PendingRef, uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	changes := t.pending.changed
	t.pending.changed = map[catalog.Ref]*treev1.PendingRef{}
	for ref, e := range t.unpublished {
		changes[ref] = e.reported()
	}
	for _, ref := range extra {
		changes[ref] = t.entries[ref].reported()
	}
	return changes, t.reached
}

// Counts returns how many refs the site reports in each state, and the unpublished changes among them.
func (t *Table) Counts() (byState map[string]int, unpublished []*treev1.PendingRef) {
	t.mu.Lock()
	defer t.mu.Unlock()
	byState = maps.Clone(t.pending.counts)
	for _, e := range t.unpublished {
		if p := e.reported(); p != e.pending {
			byState[countedState(e.pending)]--
			byState[Unpublished]++
			unpublished = append(unpublished, p)
		}
	}
	return byState, unpublished
}

// PendingRefs returns the reports of all pending refs in order, and the revision that was reached then.
func (t *Table) PendingRefs() (iter.Seq[*treev1.PendingRef], uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.pending.all.Copy().Scan, t.reached
}

// AllPending is PendingRefs by name.
func (t *Table) AllPending() (map[string]*treev1.PendingRef, uint64) {
	pending, revision := t.PendingRefs()
	all := map[string]*treev1.PendingRef{}
	for p := range pending {
		all[refOf(p).String()] = p
	}
	return all, revision
}
