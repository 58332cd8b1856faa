package agent

import (
	"errors"
	"strings"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// TestWhere_OnlyWhatWasReported: a revision that a site reports stands for a digest only if the site has the same
// history of the catalog, and reports all refs that it leaves as they are.
func TestWhere_OnlyWhatWasReported(t *testing.T) { inWorld(t, testWhereOnlyWhatWasReported) }

func testWhereOnlyWhatWasReported(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	ref := refOf("app/web:1")
	pushed := hq.push(ref.String())
	eventually(t, "it is published", func() error {
		if raw, _ := hq.desired.Record(ref); raw == nil {
			return errors.New("it is not")
		}
		return nil
	})
	raw, _ := hq.desired.Record(ref)
	now := hq.Node.Catalog().Position()
	for _, c := range []struct {
		name       string
		at         *catalogv1.Position
		below      uint64
		state, why string
	}{
		{"the same history", now, 0, "delivered", ""},
		{"an old agent that reports no position", nil, 0, "delivered", ""},
		{"the same epoch, written elsewhere", &catalogv1.Position{Epoch: now.GetEpoch(), Revision: now.GetRevision(), Sum: []byte("other")}, 0, "unknown", "another history"},
		{"headquarters lost its newest changes", &catalogv1.Position{Epoch: now.GetEpoch(), Revision: now.GetRevision() + 1, Sum: []byte("other")}, 0, "unknown", "another history"},
		{"another epoch", &catalogv1.Position{Epoch: "other", Revision: now.GetRevision()}, 0, "unknown", "another history"},
		{"older differences are not listed", now, raw.GetRevision(), "delivered", ""},
		{"it may be such a difference", now, raw.GetRevision() + 1, "unknown", "it may show another image"},
	} {
		view := hq.Node.Health(ref)
		view.Groups = append(view.Groups, &treev1.GroupHealth{Group: "hq/gd", Position: c.at})
		h := &treev1.SiteHealth{Site: "gd-a", Group: "hq/gd", State: "synced", Revision: now.GetRevision(), UnlistedBelow: c.below}
		s := hq.overview.SiteRef(view, h, ref, raw)
		want := ""
		if c.state == "delivered" {
			want = pushed
		}
		if s.GetState() != c.state || s.GetDigest() != want || !strings.Contains(s.GetReason(), c.why) {
			t.Errorf("%s: %v", c.name, s)
		}
	}
}
