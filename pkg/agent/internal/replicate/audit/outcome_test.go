package audit

import (
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

// TestOutcome: a difference is more important than something unknown, and that is more important than an accepted
// difference. Later messages about the catalog never make a state better.
func TestOutcome(t *testing.T) {
	t.Parallel()
	missing := &adminv1.Difference{Ref: "a:1", Kind: local.KindMissingTag}
	accepted := &adminv1.Difference{Ref: "a:2", Kind: local.KindMissingTag, Accepted: true}
	away := &adminv1.Difference{Kind: local.KindUnreadable, Reason: "it is away"}
	behind, noRoot := &adminv1.Difference{Kind: local.KindCatalogBehind}, &adminv1.Difference{Kind: local.KindCatalogUnknown, Reason: "no root"}
	for _, c := range []struct {
		was     string
		diffs   []*adminv1.Difference
		state   string
		because string
	}{
		{"equal", nil, "equal", ""},
		{"equal", []*adminv1.Difference{accepted}, "accepted", ""},
		{"equal", []*adminv1.Difference{accepted, away}, "unknown", "it is away"},
		{"equal", []*adminv1.Difference{away, accepted, missing}, "different", ""},
		{"equal", []*adminv1.Difference{behind}, "different", ""},
		{"witness", []*adminv1.Difference{noRoot}, "unknown", "no root"},
		{"accepted", []*adminv1.Difference{noRoot}, "unknown", "no root"},
		{"different", []*adminv1.Difference{noRoot}, "different", ""},
		{"unknown", []*adminv1.Difference{behind}, "different", ""},
	} {
		var o Outcome
		d := &adminv1.VerifyDone{State: c.was}
		for _, x := range c.diffs {
			o.Add(x)
		}
		o.ApplyTo(d)
		if d.GetState() != c.state || d.GetReason() != c.because || d.GetDifferences() != uint64(len(c.diffs)) {
			t.Errorf("%s with %v: %v, want %s", c.was, c.diffs, d, c.state)
		}
	}
}
