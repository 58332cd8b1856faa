package tree_test

import (
	"slices"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/tree"
)

// TestLead_AgainAfterATimeout: raft has not sent anything yet to a member that has just returned, so a transfer to it
// times out. The root must still commit changes, and a later transfer must work.
func TestLead_AgainAfterATimeout(t *testing.T) { inWorld(t, testLeadAgainAfterATimeout) }

func testLeadAgainAfterATimeout(t *testing.T) {
	f := newFabric(t)
	hq := f.group("hq", three)
	f.start(three...)
	r := root(t, hq)
	r.publish("app", "first", "x")
	away := hq[slices.IndexFunc(hq, func(s *site) bool { return s != r })]
	until(t, "the member has the log", func() bool { return away.shows("app", "first", "x") })
	away.kill()
	r.publish("app", "missed", "x")
	time.Sleep(22 * time.Second) // raft has just begun a back-off of ten seconds
	away.start()
	time.Sleep(time.Second)
	if _, err := r.node.Lead(t.Context(), away.cfg.Site); err == nil {
		t.Fatal("the first transfer has not timed out")
	}
	time.Sleep(time.Second)
	_, err := r.node.Lead(t.Context(), away.cfg.Site)
	wantErr(t, err, tree.ErrRefused, "try again in")
	if _, err := r.node.Propose(t.Context(), "test", publishChange("app", "after", "x", 0)); err != nil {
		t.Fatal(err)
	}
	until(t, "a later transfer works", func() bool {
		_, err := r.node.Lead(t.Context(), away.cfg.Site)
		return err == nil
	})
}
