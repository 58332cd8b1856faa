package promotion

import (
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/plan"
)

// TestStartedWith: a plan is the same if it says the same, although a group has joined and changes its percentages.
func TestStartedWith(t *testing.T) {
	resolve := func(wave string, paths ...string) (*plan.Plan, *catalogv1.Plan) {
		file := "apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: p}\nspec: {waves: [{name: all, " + wave + "}]}\n"
		written, err := plan.Parse("plan", []byte(file), time.LoadLocation)
		if err != nil {
			t.Fatal(err)
		}
		var groups []plan.Group
		for _, path := range paths {
			groups = append(groups, plan.Group{Path: path})
		}
		resolved, _, err := plan.Resolve(written, groups)
		if err != nil {
			t.Fatal(err)
		}
		return written, resolved
	}
	_, started := resolve("groups: ['**'], maxConcurrent: 50%, soak: 1h", "hq", "hq/a", "hq/b")
	started.Waves[0].Groups = append(started.Waves[0].Groups, "hq/c")
	r := &catalogv1.Rollout{Plan: started, Steps: []*catalogv1.RolloutStep{{}, {Joined: "hq/c"}}}

	for wave, want := range map[string]bool{
		"groups: ['**'], maxConcurrent: 50%, soak: 1h":                                    true,
		"soak: 60m, maxConcurrent: 50%, groups: ['**']":                                   true,
		"groups: ['**'], maxConcurrent: 100%, soak: 1h":                                   false,
		"groups: ['**'], maxConcurrent: 50%, soak: 2h":                                    false,
		"groups: ['hq/*'], maxConcurrent: 50%, soak: 1h":                                  false,
		"groups: ['**'], maxConcurrent: 50%, soak: 1h, gates: {before: [{approval: {}}]}": false,
	} {
		written, resolved := resolve(wave, "hq", "hq/a", "hq/b", "hq/c", "hq/d")
		if got := wasStartedWith(r, written, resolved); got != want {
			t.Errorf("%s: %v", wave, got)
		}
	}
}
