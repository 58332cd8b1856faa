package tree_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// subscription returns one with n patterns, starting at a number, and the repository app.
func subscription(from, n int) *catalogv1.Subscription {
	s := &catalogv1.Subscription{Repositories: []string{"app"}}
	for i := range n {
		s.Repositories = append(s.Repositories, fmt.Sprintf("p%d/**", from+i))
	}
	return s
}

// TestDemand_TooManyPatterns: equal patterns of cities count once. A city whose patterns do not fit is
// refused with the reason, while its province and the other cities still receive records. When another city
// is gone for good, its patterns are dropped.
func TestDemand_TooManyPatterns(t *testing.T) { inWorld(t, testDemandTooManyPatterns) }

func testDemandTooManyPatterns(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")
	sz := f.group("hq/gd/sz", []string{"sz-a"}, "gd-a")
	fs := f.group("hq/gd/fs", []string{"fs-a"}, "gd-a")
	zh := f.group("hq/gd/zh", []string{"zh-a"}, "gd-a")
	gd[0].cfg.Timeouts.Gone = time.Second
	for s, sub := range map[*site]*catalogv1.Subscription{
		gd[0]: subscription(0, 0), sz[0]: subscription(0, 3000), fs[0]: subscription(1000, 2000),
		zh[0]: subscription(5000, 1500),
	} {
		s.cfg.Settings = &catalogv1.GroupSettings{Subscribe: sub}
	}
	f.start("hq-a", "gd-a", "sz-a", "fs-a")
	root(t, hq).publish("app", "one", "1")
	until(t, "both cities have it", func() bool {
		return sz[0].shows("app", "one", "1") && fs[0].shows("app", "one", "1")
	})

	f.start("zh-a")
	root(t, zh)
	until(t, "the third city is refused", func() bool {
		return has(zh[0].node.Detached(), "hq/gd/zh subscribes to 1501 patterns")
	})
	until(t, "its province reports the reason", func() bool {
		return has(groupOf(gd[0].node.Health(), "hq/gd/zh").GetReason(), "subscribes to 1501 patterns")
	})
	hq[0].publish("app", "two", "2")
	until(t, "the others still receive records", func() bool {
		return sz[0].shows("app", "two", "2") && fs[0].shows("app", "two", "2")
	})
	if zh[0].shows("app", "two", "2") {
		t.Error("a city that was refused is served")
	}

	if err := sz[0].stop(); err != nil {
		t.Fatal(err)
	}
	until(t, "the third city takes the place", func() bool { return zh[0].shows("app", "two", "2") })
	hq[0].publish("app", "three", "3")
	until(t, "all remaining groups receive records",
		func() bool { return zh[0].shows("app", "three", "3") && fs[0].shows("app", "three", "3") })
}

// TestDemand_OfEarlierVersion: a province that has stored more patterns than its parent accepts can
// attach again, because the cities with these patterns are gone.
func TestDemand_OfEarlierVersion(t *testing.T) { inWorld(t, testDemandOfEarlierVersion) }

func testDemandOfEarlierVersion(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")
	gd[0].cfg.Settings = &catalogv1.GroupSettings{Subscribe: subscription(0, 0)}
	f.start("gd-a")
	root(t, gd)
	for i, city := range []string{"hq/gd/sz", "hq/gd/fs"} {
		g := &catalogv1.Group{
			Path: city, Demand: &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{subscription(i*3000, 3000)}},
			Sites: []*catalogv1.GroupSite{{Site: city[6:] + "-a"}},
		}
		change := &catalogv1.Change{Kind: &catalogv1.Change_SetGroup{SetGroup: &catalogv1.SetGroup{Group: g}}}
		if r, err := gd[0].node.Propose(t.Context(), "test", change); err != nil || r[0].Err != nil {
			t.Fatal(r, err)
		}
	}
	f.start("hq-a")
	root(t, hq).publish("app", "one", "1")
	until(t, "the province has it", func() bool { return gd[0].shows("app", "one", "1") })
	with := 0
	for g := range gd[0].node.Catalog().Groups() {
		with += min(1, catalog.Patterns(g.Demand))
	}
	if with != 1 {
		t.Errorf("%d of 2 cities kept their demands; one fits", with)
	}
}
