package health_test

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// mostOfFirstRelease is how many pending refs a parent that runs the first release accepts from a child.
const mostOfFirstRelease = 200_000

// reportOf returns the report of a city with one site and pending refs, each with its own revision.
func reportOf(city, pending int) (group string, u *treev1.HealthUpdate) {
	group, site := fmt.Sprintf("hq/gd/c%d", city), fmt.Sprintf("c%d-a", city)
	u = &treev1.HealthUpdate{Sites: []*treev1.SiteHealth{{
		Site: site, Group: group, State: "syncing", Revision: uint64(pending), PendingTotal: uint64(pending),
	}}}
	for i := range pending {
		u.Pending = append(u.Pending, &treev1.PendingRef{
			Site: site, Repository: "app", Tag: fmt.Sprint("v", i), Revision: uint64(i + 1), State: "waiting",
		})
	}
	return group, u
}

// forward sends a table's report to another table, and returns the maximum number of pending refs that the
// other had in the meantime.
func forward(t *testing.T, from, to *health.Fixture) (most int) {
	t.Helper()
	for more := true; more; {
		var u *treev1.HealthUpdate
		if u, more = from.Diff(); u != nil {
			if _, err := to.Merge(proto.CloneOf(u)); err != nil {
				t.Fatal(err)
			}
			most = max(most, to.Stored())
		}
	}
	return most
}

// TestHealth_ReportIsBounded: a province with more pending refs than a parent accepts lists the lowest
// revisions of each site and counts the rest. When refs are delivered, others are listed in their place.
func TestHealth_ReportIsBounded(t *testing.T) {
	province := health.NewFixture("hq/gd", "")
	hq := health.NewFixture("hq", "")
	in := hq.Source("hq/gd")
	cities := map[int]*health.Fixture{}
	const many, few = 249, 10 // the last city has few pending refs, and all of them are listed
	for c := range many + 1 {
		n := 1000
		if c == many {
			n = few
		}
		group, u := reportOf(c, n)
		cities[c] = province.Source(group)
		if _, err := cities[c].Merge(u); err != nil {
			t.Fatal(err)
		}
		if c%100 == 0 { // headquarters reads at the same time
			forward(t, province, in)
		}
	}
	if most := forward(t, province, in); most > mostOfFirstRelease {
		t.Fatalf("headquarters was told %d pending refs", most)
	}
	view := hq.View()
	for c := range many + 1 {
		h := siteOf(view, fmt.Sprintf("c%d-a", c))
		list := hq.PendingOf(h.GetSite())
		if c == many {
			if len(list) != few || h.GetPendingFrom() != 0 {
				t.Errorf("%d listed, %v", len(list), h)
			}
			break
		}
		if len(list) < 600 || h.GetPendingTotal() != 1000 || h.GetPendingFrom() != uint64(len(list)+1) {
			t.Fatalf("%d listed, %v", len(list), h)
		}
		if c > 0 {
			continue // one city is enough to check which refs are listed
		}
		for i := range 400 {
			if list[fmt.Sprint("app:v", i)] == nil {
				t.Fatalf("v%d, of a low revision, is not listed", i)
			}
		}
	}
	for c := range 100 { // these cities have received everything
		_, u := reportOf(c, 1000)
		done := &treev1.HealthUpdate{Sites: u.Sites}
		done.Sites[0].PendingTotal, done.Sites[0].State = 0, "synced"
		for _, p := range u.Pending {
			done.Settled = append(done.Settled, &treev1.SettledRef{
				Site: p.Site, Repository: p.Repository, Tag: p.Tag})
		}
		if _, err := cities[c].Merge(done); err != nil {
			t.Fatal(err)
		}
	}
	forward(t, province, in)
	view = hq.View()
	for c := range many {
		h := siteOf(view, fmt.Sprintf("c%d-a", c))
		if n := len(hq.PendingOf(h.GetSite())); n != int(h.GetPendingTotal()) || h.GetPendingFrom() != 0 {
			t.Fatalf("%d listed, %v", n, h)
		}
	}
}

// TestHealth_ExcessIsIgnored: a child that runs the first release reports all pending refs below it, without
// a bound. It stays attached, and no pending ref counts as delivered.
func TestHealth_ExcessIsIgnored(t *testing.T) {
	hq := health.NewFixture("hq", "")
	gd := hq.Source("hq/gd")
	const cities = 210
	for c := range cities {
		_, u := reportOf(c, 1000)
		if _, err := gd.Merge(u); err != nil {
			t.Fatal(err)
		}
	}
	if n := gd.Stored(); n > mostOfFirstRelease {
		t.Errorf("%d pending refs are kept", n)
	}
	last := fmt.Sprintf("c%d-a", cities-1)
	if h := siteOf(hq.View(), last); h.GetPendingFrom() != 1 || h.GetPendingTotal() != 1000 {
		t.Errorf("a site whose list is left out: %v", h)
	}
	_, u := reportOf(cities-1, 0)
	if _, err := gd.Merge(u); err != nil {
		t.Fatal(err)
	}
	if h := siteOf(hq.View(), last); h.GetPendingFrom() != 0 {
		t.Errorf("nothing is pending there any more: %v", h)
	}
}

// TestHealth_BytesAreBounded: however long the texts are that a child reports, and however often it attaches
// again, what is stored has a bound. The refs with the lowest revisions are kept, and the site says from which
// revision on some are missing.
func TestHealth_BytesAreBounded(t *testing.T) {
	const (
		refs   = 199_000
		part   = 1000
		stored = 128 << 20
	)
	hq := health.NewFixture("hq", "")
	text := strings.Repeat("x", 2000)
	for stream := range 2 {
		gd := hq.Source("hq/gd")
		site := fmt.Sprint("gd-", stream)
		for i := 0; i < refs; i += part {
			u := &treev1.HealthUpdate{}
			for k := range part {
				u.Pending = append(u.Pending, &treev1.PendingRef{Site: site, Repository: "team/app",
					Tag: fmt.Sprint("v", i+part-k), Revision: uint64(i + part - k), State: "failed", Reason: text,
					Trouble: &treev1.Trouble{Summary: text, Mend: text, Message: text, Error: text}})
			}
			if _, err := gd.Merge(u); err != nil {
				t.Fatal(err)
			}
		}
		if _, err := gd.Merge(&treev1.HealthUpdate{Sites: []*treev1.SiteHealth{{Site: site, Group: "hq/gd",
			State: "syncing", Revision: refs, PendingTotal: refs}}}); err != nil {
			t.Fatal(err)
		}
		h, list := siteOf(hq.View(), site), hq.PendingOf(site)
		if h.GetPendingTotal() != refs || h.GetPendingFrom() == 0 {
			t.Errorf("%d of %d refs are listed, and the site says: %v", len(list), refs, h)
		}
		for v := uint64(1); v < h.GetPendingFrom(); v++ {
			if list[fmt.Sprint("team/app:v", v)] == nil {
				t.Fatalf("v%d is missing, and the list is said to be complete up to %d", v, h.GetPendingFrom())
			}
		}
		if stream == 0 && len(list) < refs/4 {
			t.Errorf("only %d refs are listed", len(list))
		}
	}
	if size := hq.Bytes(); size > stored {
		t.Errorf("%d MiB are stored", size>>20)
	}
}
