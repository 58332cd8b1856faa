package access

import (
	"fmt"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// MayApprove enforces that a second person approves a rollout. It returns an error if the approver is the person
// startedBy, even under another name. MayApprove does not check roles.
//
// People may approve their own rollouts if the table has no bindings or allows self-approval. Local always
// may.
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

	// The names are only similar, so the error suggests an entry that declares them different people. Each
	// name can be listed only once, so choose the name that the table does not list yet.
	unlistedName := approver.Name
	if len(namesOf(table, unlistedName)) > 0 {
		unlistedName = startedBy
	}
	return fmt.Errorf("%s started this rollout and may be the same person as %s, so another person has to approve it; "+
		"if they are two people, add {names: [%s]} to 'people' in the access file, or set allowSelfApproval there",
		startedBy, approver.Name, unlistedName)
}

// samePerson reports whether two names belong to the same person. One person can have several names, for
// example that of a certificate and that of a login.
//
// The table's list of people decides first: each of its entries contains the names of one person. If the list
// does not decide, the names count as one person if they are similar (see shortName). listed is false if the
// result is such a guess.
func samePerson(table *catalogv1.Access, a, b string) (same, listed bool) {
	namesOfA := namesOf(table, a)
	namesOfB := namesOf(table, b)
	switch {
	case a == b, slices.Contains(namesOfA, b):
		return true, true
	case len(namesOfA) == 1, len(namesOfB) == 1:
		// An entry with a single name declares that all other names belong to other people.
		return false, true
	case len(namesOfA) > 0 && len(namesOfB) > 0:
		// The names are in different entries.
		return false, true
	}

	// At most one of the names is listed, so guess by similarity. The other names in the listed name's entry
	// are compared, too.
	for _, x := range append(namesOfA, a) {
		for _, y := range append(namesOfB, b) {
			same = same || shortName(x) == shortName(y)
		}
	}
	return same, false
}

// namesOf returns all names in the entry of the table's list of people that contains name. It returns nil if
// there is no such entry.
func namesOf(table *catalogv1.Access, name string) []string {
	for _, entry := range table.GetPeople() {
		if slices.Contains(entry.GetNames(), name) {
			return slices.Clone(entry.GetNames())
		}
	}
	return nil
}

// shortName returns a name in lower case, without its group, the prefix for logins and its domain. For
// example, it returns "carol" for both "hq/guangdong/carol" and "oidc:Carol@example.com".
func shortName(name string) string {
	name = strings.TrimPrefix(name, OIDC)
	name = name[strings.LastIndexAny(name, `/\`)+1:]
	name, _, _ = strings.Cut(name, "@")
	return strings.ToLower(name)
}
