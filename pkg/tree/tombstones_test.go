package tree_test

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
	"github.com/fanout-io/fanout/pkg/trust"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Tombstones are dropped when every site and group has passed them, in each group independently, and not
// while a group below is away.
func TestTombstones_DroppedWhenAllHavePassed(t *testing.T) {
	inWorld(t, testTombstonesDroppedWhenAllHavePassed)
}

func testTombstonesDroppedWhenAllHavePassed(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")
	for _, s := range []*site{hq[0], gd[0]} {
		s.cfg.Timeouts.Tombstone = 200 * time.Millisecond
	}
	f.start("hq-a", "gd-a")
	report := func(s *site) {
		s.node.Report(&treev1.SiteHealth{State: "synced", RegistryOk: true, RegistryType: "oci",
			Revision: s.position().GetRevision()}, nil)
	}
	root(t, hq).publish("app", "stays", "1")
	hq[0].publish("app", "goes", "2")
	until(t, "the province has the tag", func() bool { return gd[0].shows("app", "goes", "2") })
	gone := hq[0].unpublish("app", "goes")
	for _, s := range []*site{hq[0], gd[0]} {
		until(t, s.cfg.Site+" drops the tombstone", func() bool {
			report(s)
			_, held := s.node.Catalog().Get(catalog.Ref{Repository: "app", Tag: "goes"})
			return !held && s.node.Catalog().Pruned() >= gone && s.shows("app", "stays", "1")
		})
	}

	gd[0].kill()
	hq[0].publish("app", "late", "3")
	late := hq[0].unpublish("app", "late")
	report(hq[0])
	begun := time.Now()
	until(t, "ten times its age has passed", func() bool {
		report(hq[0])
		return time.Since(begun) > 2*time.Second
	})
	if n := hq[0].node.Catalog().Pruned(); n >= late {
		t.Errorf("pruned through %d while a group below had not seen the deletion at %d", n, late)
	}
	// Not forever: a group that is away for a year gets a full resync instead.
	year := 365 * 24 * time.Hour
	if n := hq[0].node.PrunableAt(begun.Add(year - time.Hour)); n >= late {
		t.Errorf("before a year has passed, tombstones up to %d would go, for which a group has still to ask",
			n)
	}
	if n := hq[0].node.PrunableAt(begun.Add(year + time.Hour)); n < late {
		t.Errorf("after a year tombstones up to %d would go, and not the one at %d", n, late)
	}
	gd[0].start()
	until(t, "it is dropped when that group is back", func() bool {
		report(gd[0])
		report(hq[0])
		return hq[0].node.Catalog().Pruned() >= late
	})
	if n := hq[0].counter("fanout_tree_resyncs_sent_total"); n != 0 {
		t.Errorf("%v resyncs", n)
	}
}

// TestTombstones_SurviveAResync: headquarters drops a tombstone when the province has it. The province keeps
// it for a member that is away, even if a new subscription causes a resync.
func TestTombstones_SurviveAResync(t *testing.T) { inWorld(t, testTombstonesSurviveAResync) }

func testTombstonesSurviveAResync(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	gd := f.group("hq/gd", []string{"gd-a"}, "hq-a")
	hq[0].cfg.Timeouts.Tombstone, gd[0].cfg.Timeouts.Tombstone = 200*time.Millisecond, 200*time.Millisecond
	gd[0].cfg.Settings = subscribe("app/**")
	f.start("hq-a", "gd-a")
	root(t, hq).publish("app/x", "stays", "1")
	hq[0].publish("app/x", "goes", "2")
	until(t, "the province has the tag", func() bool { return gd[0].shows("app/x", "goes", "2") })
	gone := hq[0].unpublish("app/x", "goes")
	hq[0].publish("db/x", "v1", "3")
	obeys := func(s *site) { // a registry that has applied its whole catalog
		s.node.Report(&treev1.SiteHealth{State: "synced", RegistryOk: true, RegistryType: "oci",
			Revision: s.position().GetRevision()}, nil)
	}
	until(t, "headquarters drops the tombstone", func() bool {
		obeys(hq[0])
		return hq[0].node.Catalog().Pruned() >= gone
	})
	withdrawn := func() bool {
		rec, _ := gd[0].node.Catalog().Get(catalog.Ref{Repository: "app/x", Tag: "goes"})
		return catalog.Tombstone(rec)
	}
	if !withdrawn() {
		t.Fatal("the province dropped the tombstone, which its registry has not obeyed")
	}

	gd[0].kill()
	gd[0].cfg.Settings = subscribe("app/**", "db/**")
	gd[0].start()
	until(t, "the province has what it subscribes to now", func() bool {
		return gd[0].shows("db/x", "v1", "3") && gd[0].node.Catalog().Resyncing() == ""
	})
	if !withdrawn() {
		t.Error("the resync dropped a tombstone that the registry has not obeyed")
	}
	hq[0].publish("app/x", "stays", "4")
	until(t, "it is dropped when the registry has applied it", func() bool { obeys(gd[0]); return !withdrawn() })
}

// TestTombstones_DropsNoMoreThanNeeded: a group below that has received the deletion, but not the changes
// after it, must not need a resync.
func TestTombstones_DropsNoMoreThanNeeded(t *testing.T) {
	inWorld(t, testTombstonesDropsNoMoreThanNeeded)
}

func testTombstonesDropsNoMoreThanNeeded(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a"})
	f.start("hq-a")
	root(t, hq).publish("app/x", "goes", "1")
	gone := hq[0].unpublish("app/x", "goes")
	hq[0].publish("app/x", "stays", "2")
	until(t, "the registry has obeyed the deletion", func() bool {
		hq[0].node.Report(&treev1.SiteHealth{State: "synced", RegistryOk: true, RegistryType: "oci",
			Revision: gone}, nil)
		return hq[0].node.PrunableAt(time.Now().Add(tree.TombstoneAge+time.Hour)) > 0
	})
	if n := hq[0].node.PrunableAt(time.Now().Add(tree.TombstoneAge + time.Hour)); n != gone {
		t.Errorf("tombstones up to %d would go, want %d", n, gone)
	}
}

// TestTombstones_Bounded: tombstones that wait for absent sites are pruned beyond a limit. Then headquarters confirms
// those deletions with its signature, and nothing else.
func TestTombstones_Bounded(t *testing.T) { inWorld(t, testTombstonesBounded) }

func testTombstonesBounded(t *testing.T) {
	file := &keyFile{}
	file.write(t, 1, 'k')
	hq, gd, sz := signedFabric(t, file)
	var altered atomic.Bool
	gd.alters = func(m proto.Message) {
		if m, ok := m.(*treev1.GetTombstonesResponse); ok && altered.Load() {
			m.Tombstones[0].Tag = "stays"
		}
	}
	hq.f.start("hq-a", "gd-a", "sz-a")
	founded(t, hq)
	delivered := map[catalog.Ref]uint64{{Repository: "app", Tag: "stays"}: hq.publish("app", "stays", "x")}
	var last uint64
	for i := range 10 {
		delivered[catalog.Ref{Repository: "app", Tag: fmt.Sprint(i)}] = hq.publish("app", fmt.Sprint(i), "x")
		last = hq.unpublish("app", fmt.Sprint(i))
	}
	until(t, "the city verifies", func() bool {
		_, known := gd.node.Catalog().Group("hq/gd/sz")
		return known && sz.position().GetRevision() == last && sz.check("app", "stays") == nil
	})
	confirms := func(want int) {
		t.Helper()
		if list, err := sz.node.Tombstones(t.Context(), delivered); len(list) != want || err != nil {
			t.Errorf("headquarters confirms %d deletions (%v), want %d", len(list), err, want)
		}
	}
	confirms(0) // no site can have missed one

	later := time.Now().Add(tree.TombstoneAge + time.Hour)
	gd.kill()
	// The province's last report may still be on its way, and says that it has passed all tombstones.
	until(t, "headquarters misses the province", func() bool {
		return groupOf(hq.node.Health(), "hq/gd").GetState() == "unreachable"
	})
	until(t, "all wait for the province alone", func() bool {
		hq.applied(last)
		return hq.node.PruneAt(later, 10) == nil && hq.node.PruneAt(later, 3) != nil
	})
	prune := hq.node.PruneAt(later, 3)
	if all := hq.node.PruneAt(later, 10); all != nil || prune.GetThrough() != last-6 || !prune.GetEarly() {
		t.Fatalf("due are %v within the limit, and %v beyond it", all, prune)
	}
	if _, err := hq.node.Propose(t.Context(), "test", &catalogv1.Change{Kind: &catalogv1.Change_Prune{Prune: prune}}); err != nil {
		t.Fatal(err)
	}
	gd.start()
	until(t, "the city reaches headquarters again", func() bool {
		_, err := sz.node.Tombstones(t.Context(), delivered)
		return err == nil
	})
	confirms(7)
	altered.Store(true)
	if _, err := sz.node.Tombstones(t.Context(), delivered); !errors.Is(err, trust.ErrForged) {
		t.Errorf("an answer that was changed on its way: %v", err)
	}
}

// TestTombstones_WaitForHeadquarters: the limit drops no tombstone that a member of headquarters has not applied, since
// that member would publish the tag again.
func TestTombstones_WaitForHeadquarters(t *testing.T) { inWorld(t, testTombstonesWaitForHeadquarters) }

func testTombstonesWaitForHeadquarters(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", []string{"hq-a", "hq-b", "hq-c"})
	f.start("hq-a", "hq-b", "hq-c")
	leader := root(t, hq)
	behind := hq[(slices.Index(hq, leader)+1)%len(hq)]
	var gone []uint64
	for i := range 10 {
		leader.publish("app", fmt.Sprint(i), "x")
		gone = append(gone, leader.unpublish("app", fmt.Sprint(i)))
	}
	later := time.Now().Add(tree.TombstoneAge + time.Hour)
	until(t, "the prune ends at what the slowest member has applied", func() bool {
		for _, s := range hq {
			if s != behind {
				s.applied(gone[9])
			}
		}
		behind.applied(gone[1])
		return leader.node.PruneAt(later, 3).GetThrough() == gone[1]
	})
	behind.kill()
	until(t, "nothing is due while it is away", func() bool { return leader.node.PruneAt(later, 3) == nil })
	if n := leader.node.PrunableAt(later.AddDate(1, 0, 0)); n != gone[9] {
		t.Errorf("after a year tombstones up to %d would go, want %d", n, gone[9])
	}
}

// applied reports that the site's registry has applied a revision.
func (s *site) applied(revision uint64) {
	s.node.Report(&treev1.SiteHealth{State: "synced", RegistryOk: true, RegistryType: "oci", Revision: revision}, nil)
}
