package expiry

import (
	"math"
	"slices"
)

// A set of revisions is a sorted slice. Between agents it is sent in a run-length encoding, as a list of
// pairs. The first number of a pair is how many revisions to skip, and the second is how many of the following
// revisions are in the set. For example, {3, 4, 5, 9} becomes {3, 3, 3, 1}.
//
// Records that expire together have consecutive revisions, so all records of a nightly clean-up need only a
// few bytes.

// toRuns returns the run-length encoding of sorted revisions.
func toRuns(revisions []uint64) (runs []uint64) {
	next := uint64(0) // the revision that would continue the last run
	for _, r := range revisions {
		if len(runs) > 0 && r == next {
			runs[len(runs)-1]++
		} else {
			runs = append(runs, r-next, 1)
		}
		next = r + 1
	}
	return runs
}

// fromRuns decodes the result of toRuns. It returns false if runs is malformed, or if it contains more than
// limit revisions. A negative limit means no limit.
func fromRuns(runs []uint64, limit int) (revisions []uint64, ok bool) {
	if len(runs)%2 != 0 {
		return nil, false
	}

	next := uint64(0)
	for pair := range slices.Chunk(runs, 2) {
		skip, count := pair[0], pair[1]
		// The runs may come from another agent. These bounds keep next+skip from overflowing.
		if skip > math.MaxInt64 || next > math.MaxInt64 {
			return nil, false
		}

		next += skip
		for range count {
			if len(revisions) == limit {
				return nil, false
			}
			revisions = append(revisions, next)
			next++
		}
	}
	return revisions, true
}

// union returns the sorted set of the revisions that are in a or in b.
func union(a, b []uint64) []uint64 {
	all := slices.Concat(a, b)
	slices.Sort(all)
	return slices.Compact(all)
}

// without returns the revisions in a that are not in b. The slice b must be sorted.
func without(a, b []uint64) []uint64 {
	return slices.DeleteFunc(slices.Clone(a), func(r uint64) bool {
		_, found := slices.BinarySearch(b, r)
		return found
	})
}
