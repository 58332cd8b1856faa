package settings

import (
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// compareAccess reports the limits of the access file that are lifted. Giving a role to one more person does
// not count as the loss of a protection.
func (l *lossReport) compareAccess(before, after *catalogv1.Access) {
	l.compareGrants(before, after)

	// An access file is "open" if it gives nobody a role. Roles then do not apply, so an open file has no
	// limits on people to lose.
	if access.Open(before) {
		return
	}
	if access.Open(after) {
		l.add("roles no longer apply; everybody with a user certificate may operate, publish and approve")
		return
	}

	if before.GetLimitPasswords() && !after.GetLimitPasswords() {
		l.add("roles no longer limit the passwords for pushes; each password may push to every repository")
	}

	if after.GetAllowSelfApproval() && !before.GetAllowSelfApproval() {
		l.add("an approval no longer needs a second person; the user who starts a rollout may approve it")
	} else {
		l.comparePeople(before, after) // the sentence above would already cover these losses
	}

	for _, role := range catalog.Roles {
		l.compareRole(role, holdersOf(before, role), holdersOf(after, role))
	}
}

// compareRole reports if everybody now has a role, or if a holder now has it for all groups or all repositories.
func (l *lossReport) compareRole(role string, before, after roleHolders) {
	if !before.includesEverybody() && after.includesEverybody() {
		l.add("the role %s is no longer limited to named people; everybody has it", role)
	}
	for _, name := range before.names {
		if !before.allGroups[name] && after.allGroups[name] {
			l.add("the role %s of %s is no longer limited to some groups", role, name)
		}
		if !before.allRepositories[name] && after.allRepositories[name] {
			l.add("the role %s of %s is no longer limited to some repositories", role, name)
		}
	}
}

// roleHolders are the users and teams that have one role.
type roleHolders struct {
	// names has all holders, once for each of their bindings. A binding is an entry of the access file that
	// gives a role to users and teams, perhaps only for some groups or repositories.
	names []string

	// These fields are sets of names.
	allGroups       map[string]bool // the holders that have the role in all groups
	allRepositories map[string]bool // the holders that have the role for all repositories
}

func (h roleHolders) includesEverybody() bool { return slices.Contains(h.names, access.Everybody) }

// holdersOf returns the users and teams to which an access file gives a role.
func holdersOf(file *catalogv1.Access, role string) roleHolders {
	h := roleHolders{allGroups: map[string]bool{}, allRepositories: map[string]bool{}}
	selectsAll := func(patterns []string) bool {
		return len(patterns) == 0 || slices.Contains(patterns, pattern.Everything)
	}

	for _, b := range file.GetBindings() {
		if b.GetRole() != role {
			continue
		}
		for _, name := range slices.Concat(b.GetUsers(), b.GetTeams()) {
			h.names = append(h.names, name)
			if selectsAll(b.GetGroups()) {
				h.allGroups[name] = true
			}
			if selectsAll(b.GetRepositories()) {
				h.allRepositories[name] = true
			}
		}
	}
	return h
}

// comparePeople reports the names that no longer count as the same person. The list "people" of the access
// file groups the names of one person. Nobody may approve their own rollout, but a person whose names are no
// longer grouped can start a rollout under one name and approve it under another.
func (l *lossReport) comparePeople(before, after *catalogv1.Access) {
	for _, aliases := range before.GetPeople() {
		for _, name := range aliases.GetNames() {
			first := aliases.GetNames()[0] // each name is compared with this one
			if !mayApproveRolloutOf(before, name, first) && mayApproveRolloutOf(after, name, first) {
				l.add("%s and %s no longer count as one person; one may approve the rollouts of the other", first, name)
			}
		}
	}
}

// mayApproveRolloutOf reports whether an access file lets approver approve a rollout that starter has started.
func mayApproveRolloutOf(file *catalogv1.Access, approver, starter string) bool {
	return access.MayApprove(file, access.Person{Name: approver}, starter) == nil
}

// compareGrants reports the groups that may get more repositories than before. A grant is an entry of the access
// file that limits the repositories which some groups may read.
func (l *lossReport) compareGrants(before, after *catalogv1.Access) {
	// proto.Equal compares only messages, so wrap each list in one.
	if proto.Equal(&catalogv1.Access{Grants: before.GetGrants()}, &catalogv1.Access{Grants: after.GetGrants()}) {
		return
	}
	if len(after.GetGrants()) == 0 {
		l.add("grants no longer apply; every group may read every repository")
		return
	}

	for _, g := range l.groups {
		oldGrant := catalog.Granted(before, g.path)
		newGrant := catalog.Granted(after, g.path)
		if oldGrant == nil {
			continue // no grant has limited the group
		}
		if newGrant == nil {
			l.addForGroup(g, "grants no longer limit the repositories")
			continue
		}
		// added are the new patterns that match repositories which the old patterns did not.
		if added := uncovered(newGrant.GetRepositories(), oldGrant.GetRepositories()); len(added) > 0 {
			l.addForGroup(g, "grants no longer keep out %s", phrase.List(added, maxNamed))
		}
	}
}

// LostRoles returns a warning about the users and teams that have a role in before, and none in after. An
// access file replaces all roles, so a file that was only meant to add a person locks the others out.
func LostRoles(before, after *catalogv1.Access) []string {
	if access.Open(after) {
		return nil // RemovedProtections reports this case
	}

	remaining := namesWithRole(after)
	lost := slices.DeleteFunc(namesWithRole(before), func(name string) bool {
		_, remains := slices.BinarySearch(remaining, name)
		return remains
	})
	if len(lost) == 0 {
		return nil
	}

	return []string{"the access file replaces all roles, and no longer names " + phrase.List(lost, maxNamed) +
		"; if they still need their roles, add them again"}
}

// namesWithRole returns the sorted names of the users and teams that have any role in an access file.
func namesWithRole(file *catalogv1.Access) (names []string) {
	for _, b := range file.GetBindings() {
		names = append(names, b.GetUsers()...)
		for _, team := range b.GetTeams() {
			names = append(names, "the team "+team)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
