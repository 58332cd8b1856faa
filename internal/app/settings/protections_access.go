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

// ofAccess finds the limits that are lifted. To give a role to one more person removes no protection.
func (l *losses) ofAccess(before, after *catalogv1.Access) {
	l.ofGrants(before, after)
	if access.Open(before) {
		return
	}
	if access.Open(after) {
		l.add("roles no longer apply; everybody with a user certificate may operate, publish and approve")
		return
	}
	if after.GetAllowSelfApproval() && !before.GetAllowSelfApproval() {
		l.add("an approval no longer needs a second person; the user who starts a rollout may approve it")
	} else {
		l.ofPeople(before, after)
	}
	for _, role := range catalog.Roles {
		was := holdersOf(before, role)
		is := holdersOf(after, role)
		if is.any[access.Everybody] && !was.any[access.Everybody] {
			l.add("the role %s is no longer limited to named people; everybody has it", role)
		}
		for _, name := range was.names {
			if is.allGroups[name] && !was.allGroups[name] {
				l.add("the role %s of %s is no longer limited to some groups", role, name)
			}
			if is.allRepositories[name] && !was.allRepositories[name] {
				l.add("the role %s of %s is no longer limited to some repositories", role, name)
			}
		}
	}
}

// holders are the users and teams that have one role: anywhere, in all groups, and for all repositories.
type holders struct {
	names                           []string
	any, allGroups, allRepositories map[string]bool
}

func holdersOf(t *catalogv1.Access, role string) holders {
	h := holders{any: map[string]bool{}, allGroups: map[string]bool{}, allRepositories: map[string]bool{}}
	all := func(patterns []string) bool {
		return len(patterns) == 0 || slices.Contains(patterns, pattern.Everything)
	}
	for _, b := range t.GetBindings() {
		if b.GetRole() != role {
			continue
		}
		for _, name := range slices.Concat(b.GetUsers(), b.GetTeams()) {
			h.names = append(h.names, name)
			h.any[name] = true
			h.allGroups[name] = h.allGroups[name] || all(b.GetGroups())
			h.allRepositories[name] = h.allRepositories[name] || all(b.GetRepositories())
		}
	}
	return h
}

func (l *losses) ofPeople(before, after *catalogv1.Access) {
	for _, who := range before.GetPeople() {
		for _, name := range who.GetNames() {
			person := access.Person{Name: name}
			first := who.GetNames()[0]
			if access.MayApprove(before, person, first) != nil && access.MayApprove(after, person, first) == nil {
				l.add("%s and %s no longer count as one person; one may approve the rollouts of the other", first, name)
			}
		}
	}
}

func (l *losses) ofGrants(before, after *catalogv1.Access) {
	if proto.Equal(&catalogv1.Access{Grants: before.GetGrants()}, &catalogv1.Access{Grants: after.GetGrants()}) {
		return
	}
	if len(after.GetGrants()) == 0 {
		l.add("grants no longer apply; every group may read every repository")
		return
	}
	for _, g := range l.groups {
		was := catalog.Granted(before, g.path)
		is := catalog.Granted(after, g.path)
		if was == nil {
			continue
		}
		if is == nil {
			l.addFor(g, "grants no longer limit the repositories")
		} else if more := uncovered(is.GetRepositories(), was.GetRepositories()); len(more) > 0 {
			l.addFor(g, "grants no longer keep out %s", phrase.List(more, maxNamed))
		}
	}
}

// LostRoles warns of the users and teams that a new table no longer names. An access file replaces all roles, so one
// that was meant to add a person locks the others out.
func LostRoles(before, after *catalogv1.Access) []string {
	if access.Open(after) {
		return nil // RemovedProtections reports that
	}
	remaining := namedIn(after)
	lost := slices.DeleteFunc(namedIn(before), func(name string) bool {
		_, remains := slices.BinarySearch(remaining, name)
		return remains
	})
	if len(lost) == 0 {
		return nil
	}
	return []string{"the access file replaces all roles, and no longer names " + phrase.List(lost, maxNamed) +
		"; if they still need their roles, add them again"}
}

// namedIn returns the users and teams that have a role, sorted.
func namedIn(t *catalogv1.Access) (names []string) {
	for _, b := range t.GetBindings() {
		names = append(names, b.GetUsers()...)
		for _, team := range b.GetTeams() {
			names = append(names, "the team "+team)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
