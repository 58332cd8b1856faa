package sim

import (
	"fmt"
	"testing"

	"github.com/fanout-io/fanout/internal/testing/sim/marks"
)

// regularSeeds run for every change. They are chosen by their marks: "make sim SEED=101-200" prints the kinds of actions and
// the pairs of each seed. The first one runs in "make test", so it should also be quick.
var regularSeeds = []uint64{117, 110, 123, 131}

// TestRegularSeeds_Long runs those that TestSim does not.
func TestRegularSeeds_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("make test-seeds runs it")
	}
	for _, seed := range regularSeeds[1:] {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			runSeed(t, seed)
		})
	}
}

// TestRegularSeedsDrawEverything fails if a change of the draws has left a hole in the regular seeds.
func TestRegularSeedsDrawEverything(t *testing.T) {
	drawn := marks.Counts{}
	for _, seed := range regularSeeds {
		simulate(t, seed, "", func(s *sim) {
			s.draw(seed)
			for _, a := range s.schedule {
				s.mark(marks.Action, a.kind)
			}
			drawn.Merge(s.marks)
		})
	}
	for _, row := range actions {
		if drawn[marks.Action][row.name] == 0 {
			t.Errorf("no regular seed draws %q: choose other seeds", row.name)
		}
	}
	for _, tree := range []situation{securedTree, harborAtHeadquarters, verifierAtHeadquarters} {
		if drawn[marks.Situation][string(tree)] == 0 {
			t.Errorf("there is no regular seed in which %s: choose other seeds", tree)
		}
	}
}
