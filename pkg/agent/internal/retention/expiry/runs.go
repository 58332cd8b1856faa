package expiry

import (
	"math"
	"slices"
)

// Sets of revisions are sorted lists. They travel as runs: pairs of how many revisions to skip, and how many of the
// next ones are in the set. Records that expire together have consecutive revisions, so a night costs a few bytes.

func toRuns(revisions []uint64) (runs []uint64) {
	next := uint64(0)
	for _, r := range revisions {
		if r != next || runs == nil {
			runs = append(runs, r-next, 0)
		}
		runs[len(runs)-1]++
		next = r + 1
	}
	return runs
}

// fromRuns returns false if runs are malformed, or have more revisions than a limit. A negative limit is none.
func fromRuns(runs []uint64, limit int) (revisions []uint64, ok bool) {
	if len(runs)%2 != 0 {
		return nil, false
	}
	next := uint64(0)
	for pair := range slices.Chunk(runs, 2) {
		if pair[0] > math.MaxInt64 || next > math.MaxInt64 {
			return nil, false
		}
		next += pair[0]
		for range pair[1] {
			if len(revisions) == limit {
				return nil, false
			}
			revisions = append(revisions, next)
			next++
		}
	}
	return revisions, true
}

func union(a, b []uint64) []uint64 {
	all := slices.Concat(a, b)
	slices.Sort(all)
	return slices.Compact(all)
}

func without(a, b []uint64) []uint64 {
	return slices.DeleteFunc(slices.Clone(a), func(r uint64) bool {
		_, found := slices.BinarySearch(b, r)
		return found
	})
}
