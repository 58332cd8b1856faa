// Package faults finds faults in the settings. A fault is a setting that can't do what its author meant, such
// as a policy with a pattern that no repository can match. The package also produces warnings, about settings
// that are valid but have no effect at present, or that need further action at some sites.
//
// Each check for faults has two uses. Before a change is proposed, it rejects the file. For settings that an
// earlier version has accepted, it reports the fault in "fanoutctl tree", "fanoutctl doctor" and the log. The
// catalog's state machine does not apply these checks, so stored data always loads, and members of all
// versions compute the same state.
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

// maxListedFaults limits the number of faults that are listed for one file or one kind of settings.
const maxListedFaults = 20

// Fault is a fault of an active setting, as a site reports it.
type Fault struct {
	// FileKind is the kind of file that has the fault: "policies", "access", "plans" or "configuration".
	FileKind string
	// Text describes what is wrong, and what to write instead.
	Text string
	// Fix describes how to put the corrected file into effect.
	Fix string
}

// Patterns returns a fault for each invalid pattern of groups or repositories in an access table. The table is
// the stored form of the access file: its bindings give roles to users, and its grants give repositories to
// groups. headquarters is the path of the top group.
func Patterns(table *catalogv1.Access, headquarters string) (out []string) {
	check := func(what string, i int, groups, repositories []string) {
		groupErrs := patternErrors(pattern.Groups(headquarters), groups)
		repositoryErrs := patternErrors(pattern.Repositories, repositories)
		for _, err := range slices.Concat(groupErrs, repositoryErrs) {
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

// patternErrors returns an error for each pattern that is not valid for the given kind of names.
func patternErrors(kind pattern.Kind, patterns []string) (errs []error) {
	for _, p := range patterns {
		if err := kind.Check(p); err != nil {
			errs = append(errs, err)
		}
	}
	return errs
}

// GrantsOnly returns one fault if an access table limits the repositories of groups with grants, but assigns
// no roles to users. Otherwise it returns nil.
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

// Join returns the first few faults as one text, with one fault on each line.
func Join(faults []string) string { return strings.Join(First(faults, maxListedFaults), "\n") }

// First returns at most n texts. If there are more than n faults, it returns the first n-1 and a text that
// counts the rest. It does not modify faults.
func First(faults []string, n int) []string {
	if len(faults) <= n {
		return faults
	}
	shown := slices.Clone(faults[:n-1])
	return append(shown, fmt.Sprintf("%d more faults are not shown", len(faults)-len(shown)))
}
