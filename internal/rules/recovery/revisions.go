package recovery

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A restored headquarters must not use the revisions of its lost changes again, because groups still have them, in
// freezes and reports for example. So each succession has its own range of revisions. The upper half of a revision
// is the succession, and the lower half counts the changes.
//
// For example, a backup at revision 100 is restored for the first time. The catalog continues at 2³² + 100.

// countBits is the number of bits in a revision that count the changes.
const countBits = 32

// SuccessionOf returns the succession in whose range a revision lies.
func SuccessionOf(revision uint64) uint32 { return uint32(revision >> countBits) }

func countOf(revision uint64) uint64 { return revision & (1<<countBits - 1) }

func revisionOf(succession uint32, count uint64) uint64 { return uint64(succession)<<countBits | count }

// InOwnRange returns the revision at which a headquarters with the state r continues, given its present revision.
// A restore that is not finished uses the range of the succession that it is going to have.
func InOwnRange(revision uint64, r *catalogv1.Recovery) uint64 {
	succession := r.GetSuccession()
	if IsPending(r) {
		succession++
	}
	return max(revision, revisionOf(succession, countOf(revision)))
}

// Lag returns the number of changes by which a revision is behind head. It is at least 1 if there is a restore
// between the two, whatever the counts are.
func Lag(revision, head uint64) uint64 {
	switch {
	case revision >= head:
		return 0
	case countOf(revision) >= countOf(head):
		return 1
	}
	return countOf(head) - countOf(revision)
}

// RevisionBefore returns the revision that a catalog had n changes ago, or 0 if it has had fewer.
func RevisionBefore(c Catalog, n uint64) uint64 {
	head := c.Position().GetRevision()
	if countOf(head) <= n {
		return 0
	}

	count := countOf(head) - n
	for _, a := range c.Ancestors() {
		saved := a.GetPosition().GetRevision()
		if count <= countOf(saved) {
			return revisionOf(SuccessionOf(saved), count)
		}
	}
	return revisionOf(SuccessionOf(head), count)
}
