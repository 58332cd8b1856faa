package refs

import (
	"iter"
	"maps"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/sorted"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// pendingRefs is the index of the pending refs. There may be a million of them, so no reader iterates over
// them while it holds Table.mu.
type pendingRefs struct {
	// all has the reports of all pending refs, sorted by name. The set is cheap to copy.
	all sorted.Set[*treev1.PendingRef]
	// changed has the reports that have changed since the last TakeChanges. A nil value means that the ref is
	// synced.
	changed map[catalog.Ref]*treev1.PendingRef
	// counts has the number of refs in each state, as countedState returns it.
	counts map[string]int
}

func refOf(p *treev1.PendingRef) catalog.Ref {
	return catalog.Ref{Repository: p.Repository, Tag: p.Tag}
}

func newPendingRefs() pendingRefs {
	byName := func(x, y *treev1.PendingRef) bool { return refOf(x).Compare(refOf(y)) < 0 }
	return pendingRefs{
		all:     sorted.New(byName),
		changed: map[catalog.Ref]*treev1.PendingRef{},
		counts:  map[string]int{},
	}
}

// countedState returns the state under which the metrics count a ref. A ref that the registry has refused
// counts as failed even while it is tried again, as it does in the tree. An alert fires only if a state lasts, so
// the count must not drop during each attempt.
func countedState(p *treev1.PendingRef) string {
	if p.GetRefused() {
		return Failed
	}
	return p.GetState()
}

// replace updates the index after the report of a ref has changed. A nil report means that the ref is not
// pending.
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

// reported returns the report that the site sends for a ref, or nil if there is none. e may be nil.
//
// At headquarters, a ref can also have an unpublished change: a push or a deletion that the catalog does not
// have yet. That takes precedence over a pending delivery, unless the change only adds referrers, such as a
// signature.
func (e *entry) reported() *treev1.PendingRef {
	if e == nil {
		return nil
	}
	if !e.unpublished.isReported() {
		return e.pending
	}
	if e.pending != nil && e.unpublished.GetReferrers() {
		return e.pending
	}
	return e.unpublished.PendingRef
}

// TakeChanges returns the reports of the refs that may have changed since the last call, and of the extra
// refs. A nil report means that the ref is synced. It also returns the value of Reached at the same instant:
// the revision up to which every record is either delivered or pending.
//
// Each change is returned only once, so TakeChanges must have a single caller.
func (t *Table) TakeChanges(extra ...catalog.Ref) (map[catalog.Ref]*treev1.PendingRef, uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()

	changes := t.pending.changed
	t.pending.changed = map[catalog.Ref]*treev1.PendingRef{}

	// An unpublished change starts to be reported after a delay, without an edit that would mark it as
	// changed. So always include all unpublished refs.
	for ref, e := range t.unpublished {
		changes[ref] = e.reported()
	}

	for _, ref := range extra {
		changes[ref] = t.entries[ref].reported()
	}
	return changes, t.reached
}

// Counts returns how many refs the site reports in each state, and the reports of the refs that are
// unpublished.
func (t *Table) Counts() (byState map[string]int, unpublished []*treev1.PendingRef) {
	t.mu.Lock()
	defer t.mu.Unlock()

	byState = maps.Clone(t.pending.counts)
	for _, e := range t.unpublished {
		report := e.reported()
		if report == e.pending {
			continue // the unpublished change is not what the site reports
		}

		// The ref is reported as unpublished, so it no longer counts in its pending state.
		byState[countedState(e.pending)]--
		byState[Unpublished]++
		unpublished = append(unpublished, report)
	}

	return byState, unpublished
}

// PendingRefs returns the reports of all pending refs, sorted by name, and the value of Reached at the same
// instant. The iterator reads a copy, so it holds no lock.
func (t *Table) PendingRefs() (iter.Seq[*treev1.PendingRef], uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.pending.all.Copy().Scan, t.reached
}

// AllPending is like PendingRefs, but returns a map with keys of the form "repository:tag".
func (t *Table) AllPending() (map[string]*treev1.PendingRef, uint64) {
	pending, revision := t.PendingRefs()
	all := map[string]*treev1.PendingRef{}
	for p := range pending {
		all[refOf(p).String()] = p
	}
	return all, revision
}
