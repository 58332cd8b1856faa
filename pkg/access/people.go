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

	if approver.Name == startedBy {
		return fmt.Errorf("%s started this rollout, so another person has to approve it", approver.Name)
	}

	// One person can have several names, for example that of a certificate and that of a login. Each entry in
	// the table's list of people has the names of one person.
	if slices.Contains(namesOf(table, approver.Name), startedBy) {
		return fmt.Errorf("%s started this rollout as %s, so another person has to approve it", approver.Name, startedBy)
	}
	if !mayBeSamePerson(table, approver.Name, startedBy) {
		return nil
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

// mayBeSamePerson guesses whether two names that share no entry in the list of people still belong to one
// person. That is assumed if they are similar, unless the list declares them different people.
func mayBeSamePerson(table *catalogv1.Access, a, b string) bool {
	namesOfA := namesOf(table, a)
	namesOfB := namesOf(table, b)
	if len(namesOfA) == 1 || len(namesOfB) == 1 {
		return false // An entry with a single name declares that all other names belong to other people.
	}
	if len(namesOfA) > 0 && len(namesOfB) > 0 {
		return false // The names are in different entries.
	}

	// At most one of the names is listed. The other names in its entry are compared, too.
	for _, x := range append(namesOfA, a) {
		for _, y := range append(namesOfB, b) {
			if shortName(x) == shortName(y) {
				return true
			}
		}
	}
	return false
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
