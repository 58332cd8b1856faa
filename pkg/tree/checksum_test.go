package tree_test

import (
	"errors"
	"path/filepath"
	"testing"

	"github.com/fanout-io/fanout/pkg/tree"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// alter adds a group to the state of only one member.
func (s *site) alter() {
	s.node.Alter(&catalogv1.Change{Kind: &catalogv1.Change_SetGroup{
		SetGroup: &catalogv1.SetGroup{Group: &catalogv1.Group{Path: "hq/ghost"}}}})
}

// synced starts a group whose sites report no problems.
func (f *fabric) synced(names ...string) []*site {
	hq := f.group("hq", names)
	f.start(names...)
	for _, s := range hq {
		s.node.Report(&treev1.SiteHealth{State: "synced"}, nil)
	}
	return hq
}

// compared waits until a group has completed another comparison of its members.
func compared(t *testing.T, sites []*site) {
	t.Helper()
	for range 2 {
		now := root(t, sites).node.Summed()
		for _, s := range sites {
			until(t, s.cfg.Site+" has summed up its state", func() bool { return s.node.Summed() > now })
		}
	}
}

// TestChecksum_MemberThatDiffersStops: a member with a different state stops while the others continue. After
// a restart with an empty disk it has their state.
func TestChecksum_MemberThatDiffersStops(t *testing.T) {
	t.Parallel()
	for _, who := range []string{"root", "follower"} {
		subtestInWorld(t, who, func(t *testing.T) {
			f := newFabric(t)
			hq := f.synced(three...)
			bad := root(t, hq)
			for _, s := range hq {
				s.publish("app", s.cfg.Site, "1")
				if who == "follower" && !s.node.IsRoot() {
					bad = s
				}
			}
			compared(t, hq)
			bad.alter()
			err := <-bad.done
			bad.done <- nil
			dir := filepath.Join(f.dir, bad.cfg.Site)
			if !errors.Is(err, tree.ErrDiverged) || !has(err.Error(), "in group, at raft index") ||
				!has(err.Error(), dir) {
				t.Fatalf("Run ended with %v", err)
			}
			bad.kill()
			var others []*site
			for _, s := range hq {
				if s != bad {
					others = append(others, s)
				}
			}
			root(t, others).publish("app", "v2", "2")
			if who == "follower" {
				until(t, "the group knows why it is away", func() bool {
					return has(siteOf(root(t, others).node.Health(), bad.cfg.Site).GetReason(), "differs")
				})
				if now := root(t, others).node.Health(); !siteOf(now, bad.cfg.Site).GetDiverged() ||
					tree.Diverged(siteOf(now, others[0].cfg.Site)) {
					t.Error("the root does not know who differs")
				}
			}

			cfg := bad.cfg
			cfg.DataDir, cfg.Incarnation, cfg.Dial = dir, "i1", bad.dial
			if _, err := tree.New(cfg); !errors.Is(err, tree.ErrDiverged) {
				t.Errorf("it starts again: %v", err)
			}
			bad.wipe()
			bad.start()
			until(t, "it has the others' state", func() bool { return bad.shows("app", "v2", "2") })
			compared(t, hq)
		})
	}
}

// TestChecksum_TwoMembersReport: with two members it is unknown which state is wrong.
func TestChecksum_TwoMembersReport(t *testing.T) { inWorld(t, testChecksumTwoMembersReport) }

func testChecksumTwoMembersReport(t *testing.T) {
	f := newFabric(t)
	hq := f.synced(three[:2]...)
	hq[0].publish("app", "v1", "1")
	compared(t, hq)
	if split := hq[0].node.Roster().Split; split != "" {
		t.Fatal(split)
	}
	hq[1].alter()
	for _, s := range hq {
		until(t, s.cfg.Site+" knows that they differ",
			func() bool { return has(s.node.Roster().Split, "no majority") })
		if got := s.counter("fanout_tree_state_differs"); got != 1 {
			t.Errorf("the metric of %s is %v", s.cfg.Site, got)
		}
	}
	until(t, "the group's health shows it", func() bool {
		return has(groupOf(root(t, hq).node.Health(), "hq").GetReason(), "differs")
	})
	hq[1].publish("app", "v1", "2") // both continue
	compared(t, hq)
}

// TestChecksum_ComparesOneVersionOnly: another version may store more for the same state.
func TestChecksum_ComparesOneVersionOnly(t *testing.T) {
	inWorld(t, testChecksumComparesOneVersionOnly)
}

func testChecksumComparesOneVersionOnly(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	hq[2].cfg.Version = "another"
	f.start(three...)
	hq[2].publish("app", "v1", "1")
	hq[2].alter()
	compared(t, hq)
	for _, s := range hq {
		if split := s.node.Roster().Split; split != "" {
			t.Error(split)
		}
	}
}

// TestChecksum_UnversionedReportsNothing: two builds without a version may be different releases.
func TestChecksum_UnversionedReportsNothing(t *testing.T) {
	inWorld(t, testChecksumUnversionedReportsNothing)
}

func testChecksumUnversionedReportsNothing(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	hq[0].cfg.Version, hq[1].cfg.Version = tree.Unversioned, "1.2.0-dev"
	f.start(three...)
	hq[2].publish("app", "v1", "1")
	for range 2 {
		now := hq[2].node.Summed()
		until(t, "the state is summed up again", func() bool { return hq[2].node.Summed() > now })
	}
	for _, s := range hq[:2] {
		if at := s.node.Summed(); at != 0 {
			t.Errorf("%s has reported its state at %d", s.cfg.Site, at)
		}
	}
}
