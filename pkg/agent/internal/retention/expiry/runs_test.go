package expiry

import (
	"math"
	"slices"
	"testing"
)

func TestRuns(t *testing.T) {
	revisions := []uint64{1, 2, 3, 7, 9, 10}
	runs := toRuns(revisions)
	if back, ok := fromRuns(runs, 6); !slices.Equal(runs, []uint64{1, 3, 3, 1, 1, 2}) || !ok || !slices.Equal(back, revisions) {
		t.Errorf("%v became %v, and then %v", revisions, runs, back)
	}
	for _, bad := range [][]uint64{{1}, {0, 7}, {0, math.MaxUint64}, {math.MaxUint64, 2}} {
		if got, ok := fromRuns(bad, 6); ok {
			t.Errorf("%v was read as %v", bad, got)
		}
	}
}
