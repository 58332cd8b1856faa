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
// stored, so a person who logged in with OIDC counts as a member of every team in the access table.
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
	// Find the identity of the author's certificate from the author's name:
	//   - "GROUP/USER" is a user of a group.
	//   - "USER" is a user without a group. path.Dir returns "." for it, which is trimmed to "".
	//   - "site SITE" is an agent.
	id := identity.ID{Group: strings.TrimSuffix(path.Dir(a.Name), "."), User: path.Base(a.Name)}
	site, isAgent := strings.CutPrefix(a.Name, "site ")
	switch {
	// The user of the agent's own machine may do everything.
	case a.Name == access.Local:
		return ""
	case a.Name == access.NameOf("", access.Local): // a user with a certificate whose name happens to be "local"
		id.Group = ""
	case isAgent:
		id = identity.ID{Group: hq, Site: site}
	}

	// A revocation covers only the certificates that were issued before it.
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
