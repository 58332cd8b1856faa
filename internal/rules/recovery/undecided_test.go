package recovery

import (
	"slices"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A candidate was promoted and rolled back, so the record no longer dates it before the restore.
func TestIsSuperseded_CandidateThatWasPromoted(t *testing.T) {
	history := History{Epoch: "new", Ancestors: []*catalogv1.Ancestor{{Position: &catalogv1.Position{Epoch: "old", Revision: 5}}}}
	release := func(rollout, digest string) *catalogv1.Release {
		return &catalogv1.Release{Rollout: rollout, Target: &catalogv1.Descriptor{Digest: digest}}
	}
	candidates := []*catalogv1.Release{release(CandidateID("app:live"), "lost"), release(CandidateID("app:live"), "other")}
	for _, c := range []struct {
		name  string
		later []*catalogv1.Release
		want  bool
	}{
		{"undecided", nil, false},
		{"promoted again", []*catalogv1.Release{release("a", "lost")}, false},
		{"followed by a fix", []*catalogv1.Release{release("a", "fix")}, true},
		{"promoted after a fix", []*catalogv1.Release{release("a", "fix"), release("b", "lost")}, false},
	} {
		rec := &catalogv1.Record{Revision: 9, Releases: append(candidates, c.later...)}
		if got := history.IsSuperseded(rec, "lost"); got != c.want {
			t.Errorf("%s: IsSuperseded = %t, want %t", c.name, got, c.want)
		}

		// The same holds for the images of the backup: that of a rollout, and the base.
		rec.Releases = slices.Concat([]*catalogv1.Release{release("saved", "lost")}, candidates[1:], c.later)
		if got := history.IsSuperseded(rec, "lost"); got != c.want {
			t.Errorf("%s: IsSuperseded = %t for an earlier rollout, want %t", c.name, got, c.want)
		}
		rec = &catalogv1.Record{Revision: 9, Target: candidates[0].Target, Releases: append(candidates[1:], c.later...)}
		if got := history.IsSuperseded(rec, "lost"); got != c.want {
			t.Errorf("%s: IsSuperseded = %t for the base, want %t", c.name, got, c.want)
		}
	}
}

// The rollback of a restored rollout needs the earlier image, and not the rollout's own, which may be lost.
func TestIsSuperseded_RolledBack(t *testing.T) {
	history := History{Epoch: "new", Ancestors: []*catalogv1.Ancestor{{Position: &catalogv1.Position{Epoch: "old", Revision: 5}}}}
	rec := &catalogv1.Record{
		Revision: 9,
		Target:   &catalogv1.Descriptor{Digest: "earlier"},
		Releases: []*catalogv1.Release{{Rollout: "a", Target: &catalogv1.Descriptor{Digest: "lost"}}},
		Lifecycle: &catalogv1.Lifecycle{Decisions: []*catalogv1.Decision{
			{Digest: "earlier", Epoch: "old", Revision: 2},
			{Digest: "lost", Epoch: "old", Revision: 4},
		}},
	}
	if history.IsSuperseded(rec, "lost") {
		t.Error("the image is not needed, although its rollout may continue")
	}

	rec.Lifecycle.Withdrawn = []*catalogv1.Decision{{Digest: "lost", Epoch: "new", Revision: 9}}
	if !history.IsSuperseded(rec, "lost") || history.IsSuperseded(rec, "earlier") {
		t.Error("the rollback does not need exactly the earlier image")
	}
}
