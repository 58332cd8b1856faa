package health

import (
	"fmt"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// reportAt returns the report of a province whose cities all have a revision.
func reportAt(cities int, revision uint64) *treev1.HealthUpdate {
	u := &treev1.HealthUpdate{}
	for i := range cities {
		site, group := fmt.Sprint("c", i), fmt.Sprint("hq/p/c", i)
		u.Sites = append(u.Sites, &treev1.SiteHealth{Site: site, Group: group, State: "synced", Revision: revision})
		u.Groups = append(u.Groups, &treev1.GroupHealth{Group: group, State: "synced",
			Position: &catalogv1.Position{Revision: revision}, Sites: []*catalogv1.GroupSite{{Site: site}}})
	}
	return u
}

// TestShape: a push leaves the shape as it is, and what the catalog stores of a group changes it.
func TestShape(t *testing.T) {
	table := NewTable(func(string) bool { return false })
	source := table.Join("hq/p", "")
	for i, change := range []func(*treev1.GroupHealth){
		func(g *treev1.GroupHealth) { g.Labels = map[string]string{"ring": "1"} },
		func(g *treev1.GroupHealth) { g.Demand = &catalogv1.Scope{} },
		func(g *treev1.GroupHealth) { g.Sites[0].RegistryType = "harbor" },
		func(g *treev1.GroupHealth) { g.Keep = 3 },
		func(g *treev1.GroupHealth) { g.Lost = true },
	} {
		shapeAfter := func(u *treev1.HealthUpdate) uint64 {
			if _, err := table.Merge(source, u); err != nil {
				t.Fatal(err)
			}
			return table.Shape()
		}
		changed := reportAt(3, 2)
		change(changed.Groups[1])
		before, pushed, after := shapeAfter(reportAt(3, 1)), shapeAfter(reportAt(3, 2)), shapeAfter(changed)
		if pushed != before || after == before {
			t.Errorf("change %d: the shape was %d, then %d after a push, and %d after the change", i, before, pushed, after)
		}
	}
}

// BenchmarkPush measures what a root does with the health of all sites after a push: it stores their reports, passes
// them on, shows them once, and looks each site up.
func BenchmarkPush(b *testing.B) {
	for _, sites := range []int{330, 3300} {
		b.Run(fmt.Sprint(sites), func(b *testing.B) {
			table := NewTable(func(string) bool { return false })
			source, reports := table.Join("hq/p", ""), []*treev1.HealthUpdate{reportAt(sites, 1), reportAt(sites, 2)}
			var parent Cursor
			for i := 0; b.Loop(); i++ {
				if _, err := table.Merge(source, reports[i%2]); err != nil {
					b.Fatal(err)
				}
				for more := true; more; {
					_, more = table.Diff(&parent)
				}
				_, all, _ := table.Read(nil)
				for _, h := range all {
					table.ReadSite(h.Site)
				}
			}
		})
	}
}
