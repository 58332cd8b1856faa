package plan_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/plan"
)

func fileOf(kind, spec string) []byte {
	return fmt.Appendf(nil, "apiVersion: fanout/v1\nkind: %s\nmetadata: {name: x}\nspec: %s\n", kind, spec)
}

// TestPatterns_InEveryFile checks that each kind of file refuses a pattern that nothing can match.
func TestPatterns_InEveryFile(t *testing.T) {
	_, _, policy := plan.ParsePolicies("f", fileOf("Policy", "{repositories: [Prod/**], delivery: staged}"))
	_, waves := plan.Parse("f", fileOf("Plan", "{waves: [{name: a, groups: [hq/Prod/*]}]}"), time.LoadLocation)
	_, release := plan.ParseRelease("f", fileOf("Release", "{version: v1, refs: [Prod/*]}"), time.LoadLocation)
	grants := fileOf("Access", "{grants: [{groups: [hq/Prod/*], repositories: [a]}]}")
	_, grant := plan.ParseAccess("f", grants)
	_, binding := plan.ParseAccess("f", fileOf("Access", "{bindings: [{role: publisher, users: [a], repositories: [Prod]}]}"))
	for i, err := range []error{policy, waves, release, grant, binding} {
		if got := fmt.Sprint(err); !strings.HasPrefix(got, "f:4: spec.") || !strings.Contains(got, "capital letter 'P'") {
			t.Errorf("file %d: %v", i, err)
		}
	}
	if _, err := plan.ParseInitialAccess("f", grants); err != nil {
		t.Errorf("an agent does not start: %v", err)
	}
}

func TestParsePolicies_WarnsOfAHost(t *testing.T) {
	_, warnings, err := plan.ParsePolicies("f", fileOf("Policy", "{repositories: [harbor.example.com/prod/**], delivery: staged}"))
	if err != nil || !strings.Contains(fmt.Sprint(warnings), "host of the registry") {
		t.Errorf("%v, %v", warnings, err)
	}
}

func TestParseAccess_BoundsAliases(t *testing.T) {
	binding := "&b {role: admin, users: [" + strings.Repeat("a", 100_000) + "]}"
	_, err := plan.ParseAccess("f", fileOf("Access", "{bindings: ["+binding+strings.Repeat(", *b", 1000)+"]}"))
	if err == nil || !strings.Contains(err.Error(), "aliases expand") {
		t.Errorf("%.200v", err)
	}
}
