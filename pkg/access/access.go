package access

import (
	"fmt"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Local is the name of the person who calls an agent from the agent's own machine. This person may do
// everything at that agent.
const Local = "local"

// OIDC is the prefix of the names of people who log in with OpenID Connect.
const OIDC = "oidc:"

// Everybody is a user name in a binding that matches every authenticated person.
const Everybody = "*"

// Verb is a kind of action.
type Verb string

// The verbs. Each role allows some of them.
const (
	// View reads the state of the tree.
	View Verb = "view"
	// Operate changes how a group works: its members, freezes and repairs.
	Operate Verb = "operate"
	// Publish changes which images the sites serve.
	Publish Verb = "publish"
	// Approve approves or rejects a step of a rollout.
	Approve Verb = "approve"
	// Administer changes the rules for everybody: policies, access and the catalog itself.
	Administer Verb = "administer"
)

// isAboutRepositories reports whether the right to use a verb can be limited to repositories.
func (v Verb) isAboutRepositories() bool { return v == Publish || v == Approve }

// rolesByVerb lists the roles that allow each verb. The usual role comes first, and a denial names that role.
// Every role may view.
var rolesByVerb = map[Verb][]string{
	View:       catalog.Roles,
	Operate:    {catalog.RoleOperator, catalog.RoleAdmin},
	Publish:    {catalog.RolePublisher, catalog.RoleAdmin},
	Approve:    {catalog.RoleApprover, catalog.RoleAdmin},
	Administer: {catalog.RoleAdmin},
}

// Person is an authenticated person.
type Person struct {
	// Name is the name as it appears in bindings: "alice" for a certificate, "hq/guangdong/bob" for a
	// certificate that belongs to a group, or "oidc:carol@example.com" for a login.
	Name string
	// Teams are the person's groups at the OIDC provider. They are unrelated to the groups of sites.
	Teams []string
}

// Action describes an operation that a person requests.
type Action struct {
	Verb Verb
	// Group is the path of the group that the action affects.
	Group string
	// Repositories are the repositories that the action affects. The list is empty if the action affects all
	// repositories, or is not about repositories.
	Repositories []string
	// AnyRepository means that a role for any repository is enough, because the caller checks each repository
	// later.
	AnyRepository bool
}

// Denied is the error for a person who lacks the role that an action needs.
type Denied struct {
	Person string
	Action Action
	// Role is the role that would allow the action.
	Role string
	// Repository is a repository for which the person lacks the role. It is empty if the role is needed for
	// all repositories, or if the action is not about repositories.
	Repository string
	// Open is true for a denial by a table without bindings. Under such a table, people who log in with OpenID
	// Connect may only view.
	Open bool
	// OnlyAdmin is the only person who may administer while the table has grants but no bindings. It is empty
	// if the action was denied for another reason.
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

	return fmt.Sprintf("%s is not allowed to %s %s: this needs the role %s; 'fanoutctl access list' shows who "+
		"has it", d.Person, string(d.Action.Verb), d.where(), d.Role)
}

// where names the group or the repositories for which the person lacks the role.
func (d *Denied) where() string {
	if !d.Action.Verb.isAboutRepositories() {
		return "in group " + d.Action.Group
	}
	if d.Repository != "" {
		return "for repository " + d.Repository
	}
	return "for all repositories"
}

// Open reports whether a table is open, which means that it has no bindings. A binding gives a role to some
// people. An open table allows almost everything: see Check.
func Open(table *catalogv1.Access) bool { return len(table.GetBindings()) == 0 }

// Check returns nil if the table allows the person to perform the action, and a *Denied otherwise.
//
// An open table allows everything, with two exceptions. People who log in with OpenID Connect may only view.
// And if the table has grants, which limit the repositories that groups receive, only Local and the person who
// last changed the table may administer.
func Check(table *catalogv1.Access, person Person, action Action) error {
	if Open(table) {
		return checkOpenTable(table, person, action)
	}
	if person.Name == Local {
		return nil
	}

	bindings := allowingBindings(table, person, action)
	denied := &Denied{Person: person.Name, Action: action, Role: rolesByVerb[action.Verb][0]}
	if len(bindings) == 0 {
		if len(action.Repositories) > 0 {
			denied.Repository = action.Repositories[0]
		}
		return denied
	}

	if action.AnyRepository || !action.Verb.isAboutRepositories() {
		return nil
	}

	// An action that names no repository affects all of them.
	if len(action.Repositories) == 0 {
		if slices.ContainsFunc(bindings, coversAllRepositories) {
			return nil
		}
		return denied
	}

	// Each repository needs a binding that covers it. Different bindings may cover different repositories.
	for _, repo := range action.Repositories {
		coversRepo := func(b *catalogv1.AccessBinding) bool { return coversRepository(b, repo) }
		if !slices.ContainsFunc(bindings, coversRepo) {
			denied.Repository = repo
			return denied
		}
	}
	return nil
}

// allowingBindings returns the bindings that give a person a role which allows the action's verb in the action's
// group. It does not look at repositories.
func allowingBindings(table *catalogv1.Access, person Person, action Action) (bindings []*catalogv1.AccessBinding) {
	for _, b := range table.GetBindings() {
		allowsVerb := slices.Contains(rolesByVerb[action.Verb], b.GetRole())
		if allowsVerb && bindsPerson(b, person) && coversGroup(b, action) {
			bindings = append(bindings, b)
		}
	}
	return bindings
}

// checkOpenTable implements Check for a table without bindings.
func checkOpenTable(table *catalogv1.Access, person Person, action Action) error {
	// A person with a login may only view, because the login server may have accounts for many people who do
	// not work with the fabric.
	if strings.HasPrefix(person.Name, OIDC) && action.Verb != View {
		return &Denied{Person: person.Name, Action: action, Role: rolesByVerb[action.Verb][0], Open: true}
	}

	// A table that has only grants may have replaced the bindings by mistake. So the right to administer stays
	// with the person who changed the table.
	changedBy := table.GetChangedBy()
	hasOnlyAdmin := len(table.GetGrants()) > 0 && changedBy != ""
	if action.Verb != Administer || !hasOnlyAdmin {
		return nil
	}
	if person.Name == changedBy || person.Name == Local {
		return nil
	}
	return &Denied{Person: person.Name, Action: action, Role: catalog.RoleAdmin, OnlyAdmin: changedBy}
}

// bindsPerson reports whether a binding applies to a person: by name, through Everybody, or through one of the
// person's teams.
func bindsPerson(b *catalogv1.AccessBinding, p Person) bool {
	return slices.Contains(b.GetUsers(), p.Name) || slices.Contains(b.GetUsers(), Everybody) ||
		slices.ContainsFunc(b.GetTeams(), func(t string) bool { return slices.Contains(p.Teams, t) })
}

// coversGroup reports whether a binding applies in the group of an action. A binding without groups applies in
// all groups.
func coversGroup(b *catalogv1.AccessBinding, a Action) bool {
	return len(b.GetGroups()) == 0 || catalog.MatchPatterns(b.GetGroups(), nil /* exclude */, a.Group)
}

// coversRepository reports whether a binding applies to a repository. A binding without repositories applies
// to all of them.
func coversRepository(b *catalogv1.AccessBinding, repository string) bool {
	return len(b.GetRepositories()) == 0 || catalog.MatchPatterns(b.GetRepositories(), nil /* exclude */, repository)
}

func coversAllRepositories(b *catalogv1.AccessBinding) bool {
	return len(b.GetRepositories()) == 0 || slices.Contains(b.GetRepositories(), "**")
}

// NameOf returns the name by which bindings refer to a person with a certificate. If the certificate belongs
// to a group, the name begins with the group's path, so that nobody in another group can have the same name.
// NameOf never returns Local: a user with that name is called "user/local".
func NameOf(group, user string) string {
	if group == "" && user == Local {
		return "user/" + user
	}
	// Without a group, the name is only the user.
	return strings.TrimPrefix(group+"/"+user, "/")
}

// Views returns the sorted patterns of the groups that a person may view. If the person may view every group,
// all is true and groups is nil.
func Views(table *catalogv1.Access, p Person) (groups []string, all bool) {
	if Open(table) || p.Name == Local {
		return nil, true
	}

	for _, b := range table.GetBindings() {
		// Every role may view, so the binding's role does not matter.
		if !bindsPerson(b, p) {
			continue
		}
		if len(b.GetGroups()) == 0 {
			return nil, true
		}
		groups = append(groups, b.GetGroups()...)
	}

	slices.Sort(groups)
	return slices.Compact(groups), false
}

// About returns a copy of the table that is reduced to what concerns a person: the person's bindings, and the
// person's entries in the list of people. The copy also has the version and the settings AllowSelfApproval and
// LimitPasswords, but no grants.
func About(table *catalogv1.Access, p Person) *catalogv1.Access {
	out := &catalogv1.Access{Version: table.GetVersion(), AllowSelfApproval: table.GetAllowSelfApproval()}
	if table.GetLimitPasswords() {
		out.LimitPasswords = new(true)
	}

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

// Shown returns the table that is displayed to a person who may not view the whole table. It is the result of
// About. If the table has bindings, but none applies to the person, Shown adds a binding that names nobody,
// since a table without bindings would appear to allow everything.
func Shown(table *catalogv1.Access, p Person) *catalogv1.Access {
	out := About(table, p)
	if Open(out) && !Open(table) {
		out.Bindings = []*catalogv1.AccessBinding{{Role: catalog.RoleViewer}}
	}
	return out
}
