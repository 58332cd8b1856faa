package guard

import (
	"fmt"
	"path"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/identity"
)

// Author is a person whose action takes effect later, such as the creation of a token or an approval. By then,
// the person may have been revoked, or may have lost the role in the access table.
type Author struct {
	access.Person
	// Certified is when the author's certificate was issued. If that is not known, it is when the author
	// acted.
	Certified time.Time
}

// AuthorOf returns the author for a stored name and the time of the action. The author's teams were not
// stored, so a person who logged in with OIDC counts as a member of every team that the access table binds to
// a role.
func AuthorOf(table *catalogv1.Access, name string, actedAt time.Time) Author {
	a := Author{Person: access.Person{Name: name}, Certified: actedAt}
	if strings.HasPrefix(name, access.OIDC) {
		for _, b := range table.GetBindings() {
			a.Teams = append(a.Teams, b.GetTeams()...)
		}
	}
	return a
}

// WhyUnauthorized returns why the author could not take the same action again under the access table, such as
// "was revoked by bob". It returns "" if the author still could. hq is the path of headquarters, where the
// author acted.
func (a Author) WhyUnauthorized(table *catalogv1.Access, hq string, action access.Action) string {
	// The user of the agent's own machine may do everything.
	if a.Name == access.Local {
		return ""
	}

	// A revocation covers only the certificates that were issued before it.
	id, isAgent := a.certificateID(hq)
	for _, r := range table.GetRevocations() {
		if r.GetId() == id.String() && a.Certified.Before(r.GetAt().AsTime()) {
			return "was revoked by " + r.GetBy()
		}
	}

	// Only a person needs a role. An agent does not.
	if !isAgent && access.Check(table, a.Person, action) != nil {
		return fmt.Sprintf("no longer has the role to %s", action.Verb)
	}
	return ""
}

// certificateID derives the identity in the author's certificate from the author's name. That name is
// "site SITE" for an agent of headquarters, and "GROUP/USER" or "USER" for a person.
func (a Author) certificateID(hq string) (id identity.ID, isAgent bool) {
	if site, ok := strings.CutPrefix(a.Name, "site "); ok {
		return identity.ID{Group: hq, Site: site}, true
	}

	// A user whose certificate says "local" is called "user/local", to differ from access.Local. That prefix
	// is not a group.
	if a.Name == access.NameOf("" /* group */, access.Local) {
		return identity.ID{User: access.Local}, false
	}

	group := strings.TrimSuffix(path.Dir(a.Name), ".") // path.Dir returns "." for a name without a group.
	return identity.ID{Group: group, User: path.Base(a.Name)}, false
}
