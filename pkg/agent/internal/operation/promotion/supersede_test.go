package promotion

import (
	"strings"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// TestSupersede_Paused: who promotes a fix learns of the rollouts that wait for a person since the last fix failed.
func TestSupersede_Paused(t *testing.T) {
	t.Parallel()
	items := func(lost string) []*catalogv1.RolloutItem {
		return []*catalogv1.RolloutItem{{Repository: "prod/api", Tag: "live", SupersededBy: lost}, {Repository: "prod/web", Tag: "live"}}
	}
	rollouts := []*catalogv1.Rollout{
		{Id: "r1", Phase: catalog.RolloutPaused, Items: items("fix")},
		{Id: "r2", Phase: catalog.RolloutRunning, Items: items("fix")},
		{Id: "r3", Phase: catalog.RolloutPaused, Items: items("")}, // this promotion takes its ref, and says so
	}
	got := strings.Join(stillPausedWarnings(rollouts, items("")[:1]), "\n")
	if want := "rollout r1, which had prod/api:live at first, stays paused: resume it to continue with its other refs"; got != want {
		t.Errorf("%s", got)
	}
	if got := stillPausedWarnings(rollouts, items("")[1:]); len(got) > 0 {
		t.Errorf("for another ref: %s", got)
	}
	r := rollouts[2]
	for others, want := range map[string]string{catalog.OthersFinish: "resume it to continue with prod/web:live", catalog.OthersRollback: "it rolls back prod/web:live"} {
		if got := describeSuperseded(r, summarizeSuperseded(r, items("")[:1]), others, true); !strings.HasSuffix(got, want) {
			t.Errorf("%s: %s", others, got)
		}
	}
}

// TestDescribeSuperseded: people read what becomes of the groups that have the release of a rollout which they end. Those of
// one that is rolling back go back all the same.
func TestDescribeSuperseded(t *testing.T) {
	t.Parallel()
	items := []*catalogv1.RolloutItem{{Repository: "prod/web", Tag: "live"}}
	for want, r := range map[string]*catalogv1.Rollout{
		"what it has released stays until": {Phase: catalog.RolloutRunning},
		"its groups still go back":         {Phase: catalog.RolloutRollingBack},
		"; its groups still go back":       {Phase: catalog.RolloutPaused, ResumePhase: catalog.RolloutRollingBack},
	} {
		r.Items, r.Groups = items, []*catalogv1.RolloutGroup{{Group: "hq", Attempts: 1}, {Group: "hq/gd"}}
		if got := describeSuperseded(r, summarizeSuperseded(r, items), "", true); !strings.Contains(got, want) {
			t.Errorf("%s: %s", r.Phase, got)
		}
	}
}
