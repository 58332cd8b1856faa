// Package faults finds guards that can't do what their author meant, such as a policy with a pattern that no
// repository can match.
//
// Each rule serves two purposes. Before a change is proposed, it refuses the file. For what earlier releases
// accepted, it names the fault in tree, doctor and the log. The catalog's state machine does not know these rules,
// so stored data always loads, and members of all versions compute the same state.
package faults

import (
	"fmt"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/plan"
)

// Fault is a fault of an active setting, as a site reports it.
type Fault struct {
	FileKind string // the kind of file
	Text     string // what is wrong, and what to write
	Fix      string // how the correction takes effect
}

// Patterns returns the faults in the patterns of an access table. headquarters is the path of that group.
func Patterns(table *catalogv1.Access, headquarters string) (out []string) {
	check := func(what string, i int, groups, repositories []string) {
		for _, err := range slices.Concat(patternErrors(pattern.Groups(headquarters), groups), patternErrors(pattern.Repositories, repositories)) {
			out = append(out, fmt.Sprintf("%s %d of the access table: %v", what, i+1, err))
		}
	}
	for i, b := range table.GetBindings() {
		check("binding", i, b.GetGroups(), b.GetRepositories())
	}
	for i, g := range table.GetGrants() {
		check("grant", i, g.GetGroups(), g.GetRepositories())
	}
	return out
}

func patternErrors(kind pattern.Kind, patterns []string) (errs []error) {
	for _, p := range patterns {
		if err := kind.Check(p); err != nil {
			errs = append(errs, err)
		}
	}
	return errs
}

// GrantsOnly returns the fault of an access table that limits groups and gives no roles, or nothing.
func GrantsOnly(table *catalogv1.Access) []string {
	if len(table.GetGrants()) == 0 || len(table.GetBindings()) > 0 {
		return nil
	}
	return []string{"the access table has grants but no bindings, so everybody with a user certificate may operate, " +
		"publish and approve; put bindings and grants into one file"}
}

// Plans returns the first fault of each stored plan that no longer parses. Promotions with such a plan are refused.
func Plans(stored []*catalogv1.StoredPlan) (out []string) {
	for _, p := range stored {
		if _, err := plan.Parse("plan "+p.GetName(), p.GetFile(), time.LoadLocation); err != nil {
			out = append(out, wording.FirstLine(err.Error()))
		}
	}
	return out
}

// Join returns the first few faults as one text, with one on each line.
func Join(faults []string) string { return strings.Join(First(faults, 20), "\n") }

// First returns at most n texts. If there are more faults, the last text counts the rest.
func First(faults []string, n int) []string {
	if len(faults) <= n {
		return faults
	}
	return append(faults[:n-1:n-1], fmt.Sprintf("%d more faults are not shown", len(faults)-n+1))
}
