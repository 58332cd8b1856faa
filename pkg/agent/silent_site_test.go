package agent

import (
	"errors"
	"fmt"
	"testing"

	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestSilentSite_LastKnown: no answer says that an image waits for a promotion while it is live under another tag. Once
// the city is silent, its figures are marked as those of its last report.
func TestSilentSite_LastKnown(t *testing.T) { inWorld(t, testSilentSiteLastKnown) }

func testSilentSiteLastKnown(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "sz-a", group: "hq/gd/sz"})
	hq, gd := sites["hq-a"], sites["gd-a"]
	const ref, promoted = "prod/web:2.4.0", "its image was promoted as prod/web:live"
	waitEachAnswer := func(asked *site, want string) {
		t.Helper()
		eventually(t, "the pending refs at "+asked.name, func() error {
			pending, err := getDocument[view.Pending](asked, "pending?site=sz-a")
			if err != nil || len(pending.Refs) != 1 {
				return errors.Join(err, fmt.Errorf("they are %+v", pending.Refs))
			}
			return checkContains(pending.Refs[0].Summary, want)
		})
		asked.waitRefStatus(ref, "sz-a", func(s view.Site) error { return checkContains(s.Summary, want) })
		asked.requireWhy(ref, "sz-a", want)
	}
	hq.setStagedPolicy()
	hq.push(ref, image(1<<10, 1))
	waitEachAnswer(hq, "it has not been promoted yet; ")

	hq.promote(ref, "live", `{name: all, groups: ["**"]}`).waitPhase("succeeded", 1)
	waitEachAnswer(hq, promoted)
	waitEachAnswer(gd, promoted)

	sites["sz-a"].stop()
	hq.waitSiteState("sz-a", "unreachable")
	gd.waitServes("app/db:1", hq.push("app/db:1", image(2<<10, 1)))
	waitEachAnswer(hq, promoted)
	waitEachAnswer(gd, promoted)

	tree, err := getDocument[view.Tree](hq, "tree")
	must(t, err)
	for _, g := range tree.Groups {
		if m := g.Members[0]; m.Stale != (m.Site == "sz-a") {
			t.Errorf("%s is stale: %t", m.Site, m.Stale)
		}
	}
	described, err := hq.admin.Describe(t.Context(), &adminv1.DescribeRequest{Name: "sz-a"})
	must(t, err)
	must(t, checkContains(view.DescribeOf(described).Text(view.Style{}), promoted, "its last report, at 20", "Pending then"))
}
