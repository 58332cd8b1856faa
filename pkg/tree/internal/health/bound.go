package health

import (
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file limits what a group sends to its parent. source_limit.go limits what a group stores for each
// child.
//
// A group's report to its parent is limited, however many sites are below it. So each pending ref in a table
// is either "listed" or "withheld". A reader of Diff, such as the stream to the parent, gets only the listed
// ones. When there are too many, the table withholds the refs with the highest revisions at the sites with the
// longest lists. It keeps those refs, and lists them again when there is space.
//
// For example, a site has pending refs with the revisions 10, 20, 30 and 40, and there is space for two.
// Readers get 10 and 20. The site's PendingTotal is still 4, and its PendingFrom is 30: from that revision on,
// its list has a "gap". The site's index, a compact form of the states of all its pending refs, is never
// withheld, so only details are lost.
//
// Readers get the entries in the order of their sequence numbers. To "bump" an entry gives it the next number,
// so that it is sent again.
//
// Diff calls balance, which decides what to withhold. Between those calls, countPending and countRemoved keep the
// counts up to date. All these functions run with the table's lock held. In the entry of a pending ref, the field
// name is the name of the ref's site.

const (
	// maxReported is the maximum number of pending refs in the reports to the parent. It is below
	// maxSourcePending, because a parent that runs the first version of fanout drops a child that reports more
	// than maxSourcePending.
	maxReported = 190_000
	// targetReported is how many pending refs remain listed when some must be withheld. It is lower than
	// maxReported, so that this is rarely necessary.
	targetReported = 170_000
)

// withholdingState counts the pending refs that a table sends to its readers, and those that it withholds.
type withholdingState struct {
	// limit and target are maxReported and targetReported, except in tests.
	limit, target int
	// listed is the number of pending refs that readers get.
	listed int
	// listedAfterBalance is the value of listed at the end of the last balance.
	listedAfterBalance int
	// withheld has an item for each site that has withheld refs.
	withheld map[string]*withheldRefs
}

// withheldRefs describes the pending refs of one site that readers do not get.
type withheldRefs struct {
	from  uint64 // no withheld ref has a lower revision
	count int    // at least 1
}

func newWithholdingState() withholdingState {
	return withholdingState{limit: maxReported, target: targetReported, withheld: map[string]*withheldRefs{}}
}

// needsBalance reports whether too many refs are listed, or enough of the withheld refs would fit again.
func (s *withholdingState) needsBalance() bool {
	if s.listed > s.limit {
		return true
	}

	withheld := 0
	for _, refs := range s.withheld {
		withheld += refs.count
	}
	if withheld == 0 {
		return false
	}

	allFit := s.listed+withheld <= s.target
	hasShrunkByQuarter := s.listed < s.listedAfterBalance-s.listedAfterBalance/4
	return allFit || hasShrunkByQuarter
}

// countPending updates the counts for a pending ref that is new or has changed. It reports whether readers get
// the ref.
func (t *Table) countPending(e *entry, isNew bool) (listed bool) {
	// A new ref is listed until Table.balance withholds it.
	if isNew {
		t.withholding.listed++
		return true
	}
	// The ref is already listed and counted.
	if !e.withheld {
		return true
	}
	// The ref is still in the gap of its site's list, so it stays withheld.
	if e.revision() >= t.withholding.withheld[e.name].from {
		return false
	}

	// The ref's revision is now below the gap, so the list must have it.
	e.withheld = false
	t.countNoLongerWithheld(e.name)
	t.withholding.listed++
	return true
}

// countRemoved updates the counts for a pending ref that is being removed.
func (t *Table) countRemoved(e *entry) {
	if !e.withheld {
		t.withholding.listed--
		return
	}
	e.withheld = false
	t.countNoLongerWithheld(e.name)
}

// countNoLongerWithheld records that one ref of a site is no longer withheld. After the last one, the site's
// list is complete, so the site's entry is sent again to report that.
func (t *Table) countNoLongerWithheld(site string) {
	w := t.withholding.withheld[site]
	w.count--
	if w.count > 0 {
		return
	}

	delete(t.withholding.withheld, site)
	if e := t.sites[site]; e.hasMessage() {
		t.bump(e)
	}
}

// balance withholds pending refs if too many are listed, and lists withheld ones again if there is space. The
// calling reader has read up to the sequence number readSeq.
//
// The reader then gets the entries in this order:
//
//  1. The newly withheld refs, which look like removals to it.
//  2. The listed refs that it does not have yet. They come after the removals, so that the reader never holds
//     many more refs than the limit.
//  3. The entries of the affected sites. A reader that got a site's revision before one of its pending refs
//     would take that ref as delivered.
func (t *Table) balance(readSeq uint64) {
	if !t.withholding.needsBalance() {
		return
	}
	unread := t.listedRefsAfter(readSeq)

	relisted, changedSites := t.cutLongestLists()

	for _, e := range append(unread, relisted...) {
		// An unread ref may just have been withheld.
		if !e.withheld {
			t.bump(e)
			changedSites = append(changedSites, e.name)
		}
	}

	slices.Sort(changedSites)
	for _, site := range slices.Compact(changedSites) {
		if e := t.sites[site]; e.hasMessage() {
			t.bump(e)
		}
	}

	t.withholding.listedAfterBalance = t.withholding.listed
}

// listedRefsAfter returns the listed refs whose sequence numbers are higher than seq.
func (t *Table) listedRefsAfter(seq uint64) (refs []*entry) {
	t.bySeq.Ascend(&entry{seq: seq + 1}, func(e *entry) bool {
		if e.kind == pendingEntry && !e.removed && !e.withheld {
			refs = append(refs, e)
		}
		return true
	})
	return refs
}

// cutLongestLists withholds the refs that exceed their site's fair share, and lists all others. It returns the
// results of withhold for all sites: the refs that are listed again, and the sites whose gaps have changed.
func (t *Table) cutLongestLists() (relisted []*entry, changedSites []string) {
	revisionsBySite := t.pendingRevisionsBySite()
	var lengths []int
	for _, revisions := range revisionsBySite {
		lengths = append(lengths, len(revisions))
	}
	share := fairShare(lengths, t.withholding.target)

	for site, revisions := range revisionsBySite {
		from := uint64(math.MaxUint64) // withholds nothing
		if len(revisions) > share {
			slices.Sort(revisions)
			from = max(revisions[share], 1) // 0 would mean that the list is complete
		}
		relistedAtSite, changed := t.withhold(site, from)
		relisted = append(relisted, relistedAtSite...)
		if changed {
			changedSites = append(changedSites, site)
		}
	}
	return relisted, changedSites
}

// pendingRevisionsBySite returns the revisions of each site's pending refs, both listed and withheld.
func (t *Table) pendingRevisionsBySite() map[string][]uint64 {
	bySite := map[string][]uint64{}
	for site, refs := range t.pending {
		var revisions []uint64
		for _, e := range refs {
			if !e.removed {
				revisions = append(revisions, e.revision())
			}
		}
		if len(revisions) > 0 {
			bySite[site] = revisions
		}
	}
	return bySite
}

// withhold withholds the refs of a site whose revision is at least from, and lists the others. It returns the
// refs that were withheld before and are listed now, which the caller must send again. changed reports whether
// more refs are withheld, or the gap begins at another revision.
func (t *Table) withhold(site string, from uint64) (relisted []*entry, changed bool) {
	previous := t.withholding.withheld[site]
	count := 0
	for _, e := range t.pending[site] {
		if e.removed {
			continue
		}

		mustWithhold := e.revision() >= from
		if mustWithhold {
			count++
		}
		switch {
		case mustWithhold && !e.withheld:
			t.withholding.listed--
			t.bump(e) // readers get this as a removal
			changed = true
		case !mustWithhold && e.withheld:
			t.withholding.listed++
			relisted = append(relisted, e)
		}
		e.withheld = mustWithhold
	}

	delete(t.withholding.withheld, site)
	if count > 0 {
		t.withholding.withheld[site] = &withheldRefs{from: from, count: count}
	}
	hasGapMoved := previous != nil && previous.from != from
	return relisted, changed || hasGapMoved
}

// fairShare returns the length to which lists must be cut, so that they have at most total entries together
// and only the longest are shortened. For example, the lengths 2, 10 and 20 with a total of 12 result in 5.
// It returns math.MaxInt if all lists fit. It sorts lengths.
func fairShare(lengths []int, total int) int {
	slices.Sort(lengths)
	for i, n := range lengths {
		share := total / (len(lengths) - i)
		if n > share {
			return share
		}
		total -= n
	}
	return math.MaxInt
}

// revision returns the revision of an entry that holds a pending ref.
func (e *entry) revision() uint64 { return e.msg.(*treev1.PendingRef).GetRevision() }

// asReported returns a site's health as Diff sends it: with the gap that its withheld refs leave, and without
// any progress if several agents claim to be the site.
func (t *Table) asReported(h *treev1.SiteHealth) *treev1.SiteHealth {
	h = t.maskIfCloned(h)
	if w := t.withholding.withheld[h.GetSite()]; w != nil {
		return withGapsFrom(h, w.from)
	}
	return h
}

// withGapsFrom returns a site's health, marked so that its list of pending refs is complete only below the
// revision from. It does not modify h.
func withGapsFrom(h *treev1.SiteHealth, from uint64) *treev1.SiteHealth {
	if h.GetPendingFrom() > 0 && h.GetPendingFrom() <= from {
		return h
	}
	h = proto.CloneOf(h)
	h.PendingFrom = from
	return h
}
