package tree

import (
	"fmt"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// The dropped repositories stay short, and never select a repository outside the group's earlier demand.
func TestShortScopeOf(t *testing.T) {
	t.Parallel()
	names := func(format string, count int) (list []string) {
		for i := range count {
			list = append(list, fmt.Sprintf(format, i))
		}
		return list
	}

	for _, c := range []struct {
		name, demand string
		repositories []string
		unselected   string
	}{
		{"few names", "**", names("app/r%d", 3), "app/later"},
		{"few projects", "**", names("app/r%d", 500), "secret/keys"},
		{"a part of a project", "app/r*", names("app/r%d", 500), "app/secret"},
		{"many projects", "p*/**", names("p%d/web", 500), "secret/keys"},
	} {
		scope := shortScopeOf(c.repositories, scopeOfPatterns(c.demand))
		if catalog.Patterns(scope) > maxDroppedNames || catalog.MatchScope(scope, c.unselected) {
			t.Errorf("%s: the scope is %v", c.name, scope)
		}
		for _, repository := range c.repositories {
			if !catalog.MatchScope(scope, repository) {
				t.Fatalf("%s: %v lacks %s", c.name, scope, repository)
			}
		}
	}
}
