package desired

import (
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestRolloutOf: a tag goes back with a rollout only if that has withdrawn its release from the group. A later push
// replaces what the group shows, whatever a rollout has done elsewhere.
func TestRolloutOf(t *testing.T) {
	t.Parallel()
	release := func(digest, rollout string, groups ...string) *catalogv1.Release {
		return &catalogv1.Release{Target: &catalogv1.Descriptor{Digest: digest}, Rollout: rollout, Groups: groups}
	}
	for name, tt := range map[string]struct {
		releases []*catalogv1.Release
		observed string
		rollout  string
		back     bool
	}{
		"forward":          {[]*catalogv1.Release{release("B", "r1", "hq")}, "A", "r1", false},
		"there already":    {[]*catalogv1.Release{release("B", "r1", "hq")}, "B", "", false},
		"back to the base": {[]*catalogv1.Release{release("B", "r1", "hq/sz")}, "B", "r1", true},
		"back to a push":   {[]*catalogv1.Release{release("A", "", "hq"), release("B", "r1", "hq/sz")}, "B", "r1", true},
		"a push after it":  {[]*catalogv1.Release{release("B", "r1", "hq/sz"), release("C", "", "hq")}, "B", "", false},
		"a later rollout":  {[]*catalogv1.Release{release("B", "r1", "hq/sz"), release("C", "r2", "hq")}, "B", "r2", false},
		"nothing here":     {[]*catalogv1.Release{release("B", "r1", "hq/sz")}, "", "", false},
	} {
		rec := &catalogv1.Record{Target: &catalogv1.Descriptor{Digest: "A"}, Releases: tt.releases}
		rollout, back := RolloutOf(rec, "hq", tt.observed)
		if rollout != tt.rollout || back != tt.back {
			t.Errorf("%s: %q, back %v", name, rollout, back)
		}
		if back != (rollout != "" && IsWithdrawn(rec, rollout, "hq")) {
			t.Errorf("%s: the others of its set move another way", name)
		}
	}
}
