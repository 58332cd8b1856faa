package tree_test

import "testing"

func TestCaughtUp_NeedsTheVoteApplied(t *testing.T) { inWorld(t, testCaughtUpNeedsTheVoteApplied) }

func testCaughtUpNeedsTheVoteApplied(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	f.start(three...)
	root(t, hq).publish("app", "v1", "1")
	for _, s := range hq {
		until(t, "it has caught up", func() bool { return s.shows("app", "v1", "1") && s.node.CaughtUp() })
	}
	withSnapshot := hq[0]
	if err := withSnapshot.node.TakeSnapshot(); err != nil {
		t.Fatal(err)
	}
	for _, s := range hq {
		s.kill()
	}
	for _, s := range hq[:2] { // alone, a member applies nothing of its log
		s.start()
		until(t, "its log has its vote", func() bool { return has(voters(s), s.cfg.Site) })
		if got := s.node.CaughtUp(); got != (s == withSnapshot) {
			t.Errorf("%s: CaughtUp is %v at revision %d", s.cfg.Site, got, s.position().GetRevision())
		}
		s.kill()
	}
}
