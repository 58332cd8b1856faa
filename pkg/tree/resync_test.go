package tree_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// fill publishes more records than fit into one message.
func fill(t *testing.T, hq *site, n int) {
	t.Helper()
	var changes []*catalogv1.Change
	for i := range n {
		changes = append(changes, publishChange("base/all", fmt.Sprintf("v%d", i), fmt.Sprint(i), 0))
	}
	if _, err := hq.node.Propose(context.Background(), "test", changes...); err != nil {
		t.Fatal(err)
	}
}

// TestResync_ServesTheGroupsBelow: during the resync of a province, changes still reach its cities, and the
// cities need no resync themselves.
func TestResync_ServesTheGroupsBelow(t *testing.T) { inWorld(t, testResyncServesTheGroupsBelow) }

func testResyncServesTheGroupsBelow(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")
	sz := f.group("hq/gd/sz", []string{"sz-a"}, "gd-a")
	gd[0].cfg.Settings, sz[0].cfg.Settings = subscribe("base/**"), subscribe("base/**")
	f.start("hq-a", "gd-a", "sz-a")
	root(t, hq).publish("more/x", "v1", "x")
	fill(t, hq[0], 1200)
	until(t, "the city has all", func() bool { return sz[0].node.Catalog().Len() == 1200 })

	gd[0].kill()
	hq[0].publish("base/all", "urgent", "now")
	gd[0].cfg.Settings = subscribe("base/**", "more/**")
	// The province receives the newest change, and can't receive the rest.
	gd[0].fails = func(n *tree.Node) bool { return n.Catalog().Len() > 1200 }
	gd[0].start()
	until(t, "the city has what changed", func() bool { return sz[0].shows("base/all", "urgent", "now") })
	if gd[0].node.Catalog().Resyncing() == "" {
		t.Error("the province received all, so this says nothing")
	}
	received := func() *catalogv1.Scope { return hq[0].node.Health().Group("hq/gd").GetReceived() }
	until(t, "headquarters knows what the province has received", func() bool {
		return catalog.MatchScope(received(), "base/all") && !catalog.MatchScope(received(), "more/x")
	})
	gd[0].kill()
	gd[0].fails = nil
	gd[0].start()
	until(t, "the province has all", func() bool {
		return gd[0].shows("more/x", "v1", "x") && gd[0].node.Catalog().Resyncing() == ""
	})
	until(t, "headquarters knows that the province has all", func() bool { return received() == nil })
	hq[0].publish("base/all", "urgent", "later")
	until(t, "the city follows", func() bool { return sz[0].shows("base/all", "urgent", "later") })
	if n := gd[0].counter("fanout_tree_resyncs_sent_total"); n != 0 {
		t.Errorf("the province sent %v resyncs", n)
	}
	if n := hq[0].counter("fanout_tree_resyncs_sent_total"); n != 1 {
		t.Errorf("headquarters sent %v resyncs", n)
	}
}

// TestResync_Resumes: a resync continues after a broken link and after a crash of the leader.
func TestResync_Resumes(t *testing.T) { inWorld(t, testResyncResumes) }

func testResyncResumes(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")
	gd[0].cfg.Settings = subscribe("more/**")
	f.start("hq-a", "gd-a")
	root(t, hq).publish("more/x", "v1", "x")
	fill(t, hq[0], 1600)
	until(t, "the province has all", func() bool { return gd[0].position().GetRevision() == 1601 })
	gd[0].kill()

	gd[0].cfg.Settings = subscribe("base/**", "more/**")
	id := ""
	next := uint64(1200) // the size of a part depends on that of the records
	for range 3 {
		since := next
		gd[0].fails = func(n *tree.Node) bool {
			p := n.Catalog().Progress()
			return p != nil && p.Since <= since
		}
		gd[0].start()
		until(t, "a part has come", func() bool {
			p := gd[0].node.Catalog().Progress()
			return p != nil && p.Since <= since
		})
		now := gd[0].node.Catalog().Resyncing()
		if id != "" && id != now {
			t.Errorf("at %d another resync began", since)
		}
		id, next = now, gd[0].node.Catalog().Progress().GetSince()-1
		gd[0].kill()
	}
	gd[0].fails = nil
	gd[0].start()
	until(t, "the province has all", func() bool {
		return gd[0].shows("more/x", "v1", "x") && gd[0].node.Catalog().Resyncing() == ""
	})
	if n := hq[0].counter("fanout_tree_resyncs_sent_total"); n != 1 {
		t.Errorf("headquarters sent %v resyncs", n)
	}
	if gd[0].node.Catalog().Len() != 1601 || everything(gd[0]) != everything(hq[0]) {
		t.Error("they differ")
	}
}

// TestResync_ComesOnce: a city that subscribes to more keeps its content until its province has the rest, and
// then receives a single resync.
func TestResync_ComesOnce(t *testing.T) { inWorld(t, testResyncComesOnce) }

func testResyncComesOnce(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")
	sz := f.group("hq/gd/sz", []string{"sz-a"}, "gd-a")
	gd[0].cfg.Settings, sz[0].cfg.Settings = subscribe("a/**"), subscribe("a/**")
	f.start("hq-a", "gd-a", "sz-a")
	root(t, hq).publish("a/x", "v1", "ax")
	hq[0].publish("b/x", "v1", "bx")
	until(t, "the city has its part", func() bool { return sz[0].shows("a/x", "v1", "ax") })

	hq[0].kill()
	sz[0].kill()
	sz[0].cfg.Settings = subscribe("a/**", "b/**")
	sz[0].start()
	until(t, "the province knows what the city wants", func() bool {
		g, _ := gd[0].node.Catalog().Group("hq/gd/sz")
		return len(g.GetDemand().GetAnyOf()[0].GetRepositories()) == 2
	})
	hq[0].start()
	until(t, "the city has both parts", func() bool {
		return sz[0].shows("a/x", "v1", "ax") && sz[0].shows("b/x", "v1", "bx") &&
			sz[0].node.Catalog().Resyncing() == ""
	})
	hq[0].publish("b/x", "v1", "bx2")
	until(t, "it follows", func() bool { return sz[0].shows("b/x", "v1", "bx2") })
	if n := gd[0].counter("fanout_tree_resyncs_sent_total"); n != 1 {
		t.Errorf("the city was sent everything %v times", n)
	}
}

// TestResync_SendsTheDifference: a city's subscription changes that of its province, and neither gets a record twice. A
// province that keeps few tags gets the others when its first city attaches.
func TestResync_SendsTheDifference(t *testing.T) { inWorld(t, testResyncSendsTheDifference) }

func testResyncSendsTheDifference(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")
	sz := f.group("hq/gd/sz", []string{"sz-a"}, "gd-a")
	gd[0].cfg.Settings, sz[0].cfg.Settings = subscribe("base/**"), subscribe("base/**")
	gd[0].cfg.Settings.Subscribe.Keep = 1
	f.start("hq-a")
	root(t, hq).publish("more/x", "v1", "x")
	fill(t, hq[0], 100)
	reaches := func(s *site, records int, sent float64) {
		t.Helper()
		until(t, fmt.Sprint(s.cfg.Site, " and the province have ", records), func() bool {
			snap := s.node.Catalog()
			return snap.Len() == records && snap.Resyncing() == "" && gd[0].node.Catalog().Len() == records
		})
		const name = "fanout_tree_records_sent_total"
		if n := hq[0].counter(name) + gd[0].counter(name); n != sent {
			t.Errorf("%v records were sent until %s had %d, want %v", n, s.cfg.Site, records, sent)
		}
	}
	gd[0].start()
	reaches(gd[0], 1, 1)
	sz[0].start()
	reaches(sz[0], 100, 200)
	for i, patterns := range [][]string{{"base/**", "more/**"}, {"base/**"}} {
		sz[0].kill()
		sz[0].cfg.Settings = subscribe(patterns...)
		sz[0].start()
		reaches(sz[0], 101-i, 202)
	}
}
