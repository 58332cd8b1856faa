package access

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Local is the name of the user of an agent's own machine, who may do everything there.
const Local = "local"

// OIDC is the prefix of the names of people who log in with OpenID Connect.
const OIDC = "oidc:"

// Everybody in a binding is every authenticated person.
const Everybody = "*"

// Verb is a kind of action.
type Verb string

// The verbs. Each role allows some of them.
const (
	// View reads the state of the tree.
	View Verb = "view"
	// Operate changes how a group works: its members, freezes and repairs.
	Operate Verb = "operate"
	// Publish changes which images sites show.
	Publish Verb = "publish"
	// Approve approves or rejects a step of a rollout.
	Approve Verb = "approve"
	// Administer changes the rules for everybody: policies, access and the catalog itself.
	Administer Verb = "administer"
)

// rolesByVerb lists the roles that allow a verb, the usual one first. Every role may view.
var rolesByVerb = map[Verb][]string{
	View:       catalog.Roles,
	Operate:    {catalog.RoleOperator, catalog.RoleAdmin},
	Publish:    {catalog.RolePublisher, catalog.RoleAdmin},
	Approve:    {catalog.RoleApprover, catalog.RoleAdmin},
	Administer: {catalog.RoleAdmin},
}

// Person is an authenticated person.
type Person struct {
	// Name is as bindings write it: "alice", "hq/guangdong/bob" for a certificate of a group, or
	// "oidc:carol@example.com".
	Name string
	// Teams are the groups that the OIDC provider reports.
	Teams []string
}

// Action is what a person wants to do.
type Action struct {
	Verb Verb
	// Group is the path of the group that is concerned.
	Group string
	// Repositories are concerned; none: all of them, or the action is not about repositories.
	Repositories []string
	// AnyRepository means that a role for any repository is enough, since each one is checked later.
	AnyRepository bool
}

// Denied means that a person lacks a role.
type Denied struct {
	Person string
	Action Action
	// Role that would allow the action.
	Role string
	// Repository that the role lacks; empty: all, or the action is not about repositories.
	Repository string
	// Open: no table applies, and then people who log in with OpenID Connect only view.
	Open bool
	// OnlyAdmin is the one person who may administer while the table has grants and no bindings; otherwise it is empty.
	OnlyAdmin string
}

// Error names the person, the action and the missing role.
func (d *Denied) Error() string {
	if d.Open {
		return fmt.Sprintf("%s is not allowed to %s: until roles apply, people who log in with OIDC can only view; an "+
			"administrator gives roles with 'fanoutctl apply -f FILE'", d.Person, d.Action.Verb)
	}
	if d.OnlyAdmin != "" {
		return fmt.Sprintf("%s is not allowed to administer: the access table has grants but no bindings, so only %s and "+
			"users of an agent's own machine may; one of them gives roles with 'fanoutctl apply -f FILE'", d.Person, d.OnlyAdmin)
	}
	what := string(d.Action.Verb)
	where := "in group " + d.Action.Group
	if d.Action.Verb == Publish || d.Action.Verb == Approve {
		where = "for all repositories"
		if d.Repository != "" {
			where = "for repository " + d.Repository
		}
	}
	return fmt.Sprintf("%s is not allowed to %s %s: this needs the role %s; 'fanoutctl access list' shows who "+
		"has it", d.Person, what, where, d.Role)
}

// Open reports whether a table allows everything to everybody with a certificate.
func Open(table *catalogv1.Access) bool { return len(table.GetBindings()) == 0 }

// Check returns nil if a person may do something, or else a *Denied. The login server may know many more people than
// those who work with the fabric, so without a table they can't change anything.
func Check(table *catalogv1.Access, person Person, action Action) error {
	if Open(table) && strings.HasPrefix(person.Name, OIDC) && action.Verb != View {
		return &Denied{Person: person.Name, Action: action, Role: rolesByVerb[action.Verb][0], Open: true}
	}
	// A table with only grants may have replaced the roles by mistake. The rules stay with the person who changed it.
	if by := table.GetChangedBy(); Open(table) && len(table.GetGrants()) > 0 && action.Verb == Administer && by != "" && person.Name != by &&
		person.Name != Local {
		return &Denied{Person: person.Name, Action: action, Role: catalog.RoleAdmin, OnlyAdmin: by}
	}
	if Open(table) || person.Name == Local {
		return nil
	}
	var bindings []*catalogv1.AccessBinding
	for _, b := range table.GetBindings() {
		if slices.Contains(rolesByVerb[action.Verb], b.GetRole()) && bindsPerson(b, person) && coversGroup(b, action) {
			bindings = append(bindings, b)
		}
	}
	denied := &Denied{Person: person.Name, Action: action, Role: rolesByVerb[action.Verb][0]}
	if len(bindings) == 0 {
		if len(action.Repositories) > 0 {
			denied.Repository = action.Repositories[0]
		}
		return denied
	}
	if action.AnyRepository || action.Verb != Publish && action.Verb != Approve { // other actions are not about repositories
		return nil
	}
	if len(action.Repositories) == 0 {
		if slices.ContainsFunc(bindings, coversAllRepositories) {
			return nil
		}
		return denied
	}
	for _, r := range action.Repositories {
		if !slices.ContainsFunc(bindings, func(b *catalogv1.AccessBinding) bool { return coversRepository(b, r) }) {
			denied.Repository = r
			return denied
		}
	}
	return nil
}

// bindsPerson reports whether a binding is for a person.
func bindsPerson(b *catalogv1.AccessBinding, p Person) bool {
	return slices.Contains(b.GetUsers(), p.Name) || slices.Contains(b.GetUsers(), Everybody) ||
		slices.ContainsFunc(b.GetTeams(), func(t string) bool { return slices.Contains(p.Teams, t) })
}

func coversGroup(b *catalogv1.AccessBinding, a Action) bool {
	return len(b.GetGroups()) == 0 || catalog.MatchPatterns(b.GetGroups(), nil, a.Group)
}

func coversRepository(b *catalogv1.AccessBinding, repository string) bool {
	return len(b.GetRepositories()) == 0 || catalog.MatchPatterns(b.GetRepositories(), nil, repository)
}

func coversAllRepositories(b *catalogv1.AccessBinding) bool {
	return len(b.GetRepositories()) == 0 || slices.Contains(b.GetRepositories(), "**")
}

// NameOf returns the name of a person with a certificate. A person of one group is named with it, so that
// nobody else can have the same name. Nobody has the name of the user of an agent's own machine.
func NameOf(group, user string) string {
	if group == "" && user == Local {
		return "user/" + user
	}
	return strings.TrimPrefix(group+"/"+user, "/")
}

// Views returns the patterns of the groups that a person may view, sorted. all means every group.
func Views(table *catalogv1.Access, p Person) (groups []string, all bool) {
	if Open(table) || p.Name == Local {
		return nil, true
	}
	for _, b := range table.GetBindings() {
		if bindsPerson(b, p) { // every role may view
			groups = append(groups, b.GetGroups()...)
			all = all || len(b.GetGroups()) == 0
		}
	}
	if all {
		return nil, true
	}
	slices.Sort(groups)
	return slices.Compact(groups), false
}

// About returns the part of a table that concerns a person.
func About(table *catalogv1.Access, p Person) *catalogv1.Access {
	out := &catalogv1.Access{Version: table.GetVersion(), AllowSelfApproval: table.GetAllowSelfApproval()}
	for _, b := range table.GetBindings() {
		if bindsPerson(b, p) {
			out.Bindings = append(out.Bindings, b)
		}
	}
	for _, entry := range table.GetPeople() {
		if slices.Contains(entry.GetNames(), p.Name) {
			out.People = append(out.People, entry)
		}
	}
	return out
}

// Shown returns what a person sees who may not view the whole table: what concerns them. If that is nothing, it has a
// role that names nobody, since a table without bindings would allow everything.
func Shown(table *catalogv1.Access, p Person) *catalogv1.Access {
	out := About(table, p)
	if Open(out) && !Open(table) {
		out.Bindings = []*catalogv1.AccessBinding{{Role: catalog.RoleViewer}}
	}
	return out
}
