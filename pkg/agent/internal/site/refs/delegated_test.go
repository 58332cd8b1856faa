package refs

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestStandBy: a member waits as long as the one that delivers makes progress. Then it takes over, until there
// is another record or another member that delivers.
func TestStandBy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		for i, step := range []struct {
			after         time.Duration
			revision      uint64
			who, progress string
			waits         bool
		}{
			{0, 1, "gd-a", "", true},
			{takeOverAfter, 1, "gd-a", "delivering 100", true},
			{takeOverAfter - 1, 1, "gd-a", "delivering 100", true},
			{1, 1, "gd-a", "delivering 50", true},
			{takeOverAfter, 1, "gd-a", "delivering 50", false},
			{takeOverAfter, 1, "gd-a", "delivering 10", false},
			{0, 2, "gd-a", "", true},
			{takeOverAfter, 2, "gd-a", "", false},
			{0, 2, "gd-b", "", true},
		} {
			time.Sleep(step.after)
			if got := f.DelegatesTo(v1, step.revision, step.who, func() string { return step.progress }); got != step.waits {
				t.Errorf("step %d: it stands by: %t", i, got)
			}
		}
		if f.must(f.MarkDelivered(f.record(v1), time.Now())); len(f.entries) > 0 {
			t.Errorf("it remembers %v", f.entries)
		}
	})
}
