package agent

import (
	"testing"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestHoldsKeptByRule: a rule makes every tag immutable, also the tags of holds. That is reported once.
// When the rule is removed, the holds are deleted.
func TestHoldsKeptByRule(t *testing.T) { inWorld(t, testHoldsKeptByRule) }

func testHoldsKeptByRule(t *testing.T) {
	h := newHarborTree(t)
	h.harbor.Turn(func(k *harbortest.Knobs) { k.NoMounts = true }) // so the hold is beside the image
	digest := h.hq.push("team/app:1")
	h.gd.waitServes("team/app:1", digest)
	h.gd.waitRefState("team/app:1", "")
	must(t, h.gd.registry.Hold(t.Context(), "team/app", digest))
	release := func(held string, reports int) {
		t.Helper()
		must(t, h.gd.sweeper.Holds.Reconcile(t.Context(), false))
		if got := h.harbor.Tag("team/app", local.HoldTag(digest)); got != held {
			t.Errorf("the hold shows %q, want %q", got, held)
		}
		found := 0
		all, _, _ := h.gd.Events.Since(0)
		for _, e := range all {
			if e.GetReason() == "HoldsKept" {
				found += int(e.GetCount())
			}
		}
		if found != reports {
			t.Errorf("it is reported %d times, want %d", found, reports)
		}
	}
	h.harbor.SetProject("team", harbortest.Project{Immutable: []string{"team/app:*"}})
	release(digest, 1)
	release(digest, 1)
	h.harbor.SetProject("team", harbortest.Project{})
	release("", 1)
}
