package access

import (
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// MayApprove returns an error if a person may not approve a rollout because it is their own, also if they have
// started it under another name.
func MayApprove(table *catalogv1.Access, approver Person, startedBy string) error {
	if Open(table) || table.GetAllowSelfApproval() || approver.Name == Local {
		return nil
	}
	same, listed := samePerson(table, approver.Name, startedBy)
	switch {
	case !same:
		return nil
	case approver.Name == startedBy:
		return fmt.Errorf("%s started this rollout, so another person has to approve it", approver.Name)
	case listed:
		return fmt.Errorf("%s started this rollout as %s, so another person has to approve it", approver.Name, startedBy)
	}
	unlistedName := approver.Name
	if len(namesOf(table, unlistedName)) > 0 { // each name can be listed once
		unlistedName = startedBy
	}
	return fmt.Errorf("%s started this rollout and may be the same person as %s, so another person has to approve it; "+
		"if they are two people, add {names: [%s]} to 'people' in the access file, or set allowSelfApproval there",
		startedBy, approver.Name, unlistedName)
}

// samePerson reports whether two names belong to one person, and whether the table says so. Names that it doesn't list
// belong to one person if they are alike: a person can have a certificate and a login. That is also so if it lists other
// names of the person. A name that it lists alone is that of somebody else.
func samePerson(table *catalogv1.Access, a, b string) (same, listed bool) {
	namesOfA := namesOf(table, a)
	namesOfB := namesOf(table, b)
	switch {
	case a == b, slices.Contains(namesOfA, b):
		return true, true
	case len(namesOfA) == 1, len(namesOfB) == 1, len(namesOfA) > 0 && len(namesOfB) > 0:
		return false, true
	}
	for _, x := range append(namesOfA, a) {
		for _, y := range append(namesOfB, b) {
			same = same || shortName(x) == shortName(y)
		}
	}
	return same, false
}

// namesOf returns the names that the table lists for the person with a name; none if it does not list that.
func namesOf(table *catalogv1.Access, name string) []string {
	for _, entry := range table.GetPeople() {
		if slices.Contains(entry.GetNames(), name) {
			return slices.Clone(entry.GetNames())
		}
	}
	return nil
}

// shortName returns a name without its group, login server and domain, in lower case: "carol" for
// "hq/guangdong/carol" and "oidc:Carol@example.com".
func shortName(name string) string {
	name = strings.TrimPrefix(name, OIDC)
	name = name[strings.LastIndexAny(name, `/\`)+1:]
	name, _, _ = strings.Cut(name, "@")
	return strings.ToLower(name)
}
