package plan

import (
	"regexp"

	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// userName matches the name of a user in a binding: "*", alice, hq/guangdong/bob or oidc:carol@example.com.
var userName = regexp.MustCompile(`^(\*|[A-Za-z0-9._-]+(/[A-Za-z0-9._-]+)*|oidc:\S+)$`)

// ParseAccess reads an access file, which has the roles of users and the grants of groups. name is the name of
// the file in errors, which have the same form as the errors of Parse.
func ParseAccess(name string, data []byte) (*catalogv1.Access, error) {
	return parseAccess(&source{name: name}, data)
}

// ParseInitialAccess is like ParseAccess, but for a file that an agent reads at each start. It also accepts
// patterns that no name can match, as older versions of fanout did.
func ParseInitialAccess(name string, data []byte) (*catalogv1.Access, error) {
	return parseAccess(&source{name: name, lenient: true}, data)
}

// parseAccess reads an access file. The read methods below do not return errors. They add them to src and
// continue, so that one run finds several errors.
func parseAccess(src *source, data []byte) (*catalogv1.Access, error) {
	const (
		fixIfEmpty            = "write bindings. To allow everything to everybody again, run: fanoutctl access delete"
		fixIfSeveralDocuments = "keep all bindings in one"
	)
	doc, ok := src.document(data, fixIfEmpty, fixIfSeveralDocuments)
	if !ok {
		return nil, src.err()
	}

	// The limits of the single lists would together allow millions of entries, so check the total size.
	if invalid := textfile.FindOversized(doc.node); invalid != nil {
		src.fail(invalid.Line, noKey, "%s", invalid.Text)
		return nil, src.err()
	}

	a := &catalogv1.Access{}
	if _, spec, ok := doc.header("Access"); ok {
		if o, isObject := spec.object("bindings", "grants", "people", "allowSelfApproval", "limitPasswords"); isObject {
			o.readAccess(a)
		}
	}
	if err := src.err(); err != nil {
		return nil, err
	}
	return a, nil
}

// readAccess reads the spec of an access file into a. Its bindings give roles to users, its grants define
// which repositories a group may get, and its people list the user names that belong to the same person.
func (o object) readAccess(a *catalogv1.Access) {
	if v, found := o.get("bindings"); found {
		items, _ := v.list(maxEntries, "write bindings such as - {role: admin, users: [alice]}")
		for _, item := range items {
			if b := item.binding(); b != nil {
				a.Bindings = append(a.Bindings, b)
			}
		}
	}

	if v, found := o.get("grants"); found {
		items, _ := v.list(maxEntries, "write grants such as - {groups: [hq/guangdong/**], repositories: [app/**]}")
		for _, item := range items {
			if g, isObject := item.object("groups", "repositories"); isObject {
				a.Grants = append(a.Grants, &catalogv1.Grant{
					Groups:       g.patterns("groups", "write patterns of groups such as ['hq/guangdong/**']", requiredKey),
					Repositories: g.patterns("repositories", "write patterns such as ['app/**']", requiredKey),
				})
			}
		}
	}

	if !o.has("bindings") && !o.has("grants") {
		o.fail("has neither bindings nor grants; write some, such as bindings: [{role: admin, users: [alice]}]")
	}

	if v, found := o.get("people"); found {
		a.People = v.people()
	}
	if v, found := o.get("allowSelfApproval"); found {
		a.AllowSelfApproval = v.boolean()
	}
	if v, found := o.get("limitPasswords"); found {
		a.LimitPasswords = new(v.boolean())
	}
}

// people reads a list of persons, each with the user names that belong to that person. A name may belong to
// only one person.
func (v value) people() (out []*catalogv1.Person) {
	const fix = "write the names of one person, such as {names: [carol, 'oidc:carol@example.com']}"
	items, _ := v.list(maxEntries, fix)
	seen := map[string]int{} // the line of each name

	for _, item := range items {
		o, isObject := item.object("names")
		if !isObject {
			continue
		}
		names, found := o.require("names", fix)
		if !found {
			continue
		}

		person := &catalogv1.Person{Names: names.users(fix)}
		for _, name := range person.Names {
			first, twice := seen[name]
			switch {
			case name == "*":
				names.fail("has *, which is everybody; %s", fix)
			case twice:
				names.fail("has %s, which is also the name of the person in line %d; list it once", quote(name), first)
			}
			seen[name] = item.line
		}
		out = append(out, person)
	}
	return out
}

// users reads a list of user names. fix is the advice in the error if v is not a valid list.
func (v value) users(fix string) (names []string) {
	for _, item := range v.texts(maxEntries, fix) {
		if !userName.MatchString(item.node.Value) {
			item.fail("%s is not the name of a user; write one such as alice, hq/guangdong/bob or "+
				"oidc:carol@example.com", quote(item.node.Value))
		}
		names = append(names, item.node.Value)
	}
	return names
}

// binding reads an entry of bindings, which gives a role to users or teams. It returns nil if v is not a
// mapping.
func (v value) binding() *catalogv1.AccessBinding {
	o, ok := v.object("role", "users", "teams", "groups", "repositories")
	if !ok {
		return nil
	}

	b := &catalogv1.AccessBinding{}
	if r, found := o.require("role", "write viewer, operator, publisher, approver or admin"); found {
		b.Role = r.oneOf(catalog.Roles...)
	}

	if u, found := o.get("users"); found {
		b.Users = u.users("write names such as [alice]")
	}
	if t, found := o.get("teams"); found {
		for _, item := range t.texts(maxEntries, "write the groups of the OIDC provider, such as [release-managers]") {
			b.Teams = append(b.Teams, item.node.Value)
		}
	}
	if !o.has("users") && !o.has("teams") {
		v.fail("names nobody; write users: [alice], or teams")
	}

	// The roles publisher and approver can be limited to repositories, and the other roles to groups.
	b.Groups = o.patterns("groups", "write patterns of groups such as ['hq/guangdong/**']", optionalKey)
	b.Repositories = o.patterns("repositories", "write patterns such as ['app/**']", optionalKey)
	isAboutRepositories := b.Role == catalog.RolePublisher || b.Role == catalog.RoleApprover
	switch {
	case b.Role == "":
		// The role is missing or invalid, and already has its error.
	case !isAboutRepositories && len(b.Repositories) > 0:
		o.keys["repositories"].fail("has no effect on the role %s; remove it", b.Role)
	case isAboutRepositories && len(b.Groups) > 0:
		o.keys["groups"].fail("has no effect on the role %s, which is about repositories; remove it", b.Role)
	}
	return b
}

// These are the values for the parameter required of object.patterns.
const (
	requiredKey = true
	optionalKey = false
)

// patterns reads the list of patterns under a key. They are patterns of groups if the key is "groups", and
// otherwise patterns of repositories. If the key is missing, patterns returns nil, and adds an error if
// required is true. fix is the advice that ends the errors.
func (o object) patterns(key, fix string, required bool) []string {
	v, found := o.get(key)
	if required {
		v, found = o.require(key, fix)
	}
	if !found {
		return nil
	}

	kind := pattern.Repositories
	if key == "groups" {
		kind = pattern.Groups("" /* headquarters is not known here */)
	}

	var out []string
	for _, item := range v.texts(maxEntries, fix) {
		item.checkPattern(kind)
		out = append(out, item.node.Value)
	}
	return out
}

// boolean reads true or false.
func (v value) boolean() bool {
	on, ok := textfile.Boolean(v.node.Value)
	if !ok {
		v.fail("%s is neither true nor false; write one of them", v.display())
	}
	return on
}
