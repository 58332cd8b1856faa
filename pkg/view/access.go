package view

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Access is the document of `access list` and `access apply`. It contains the access table, which defines the
// roles of people and the repositories that groups may get.
type Access struct {
	SchemaVersion int `json:"schemaVersion"`
	// Version is raised with each change. It is 0 if no access file was applied.
	Version   uint64     `json:"version"`
	ChangedBy string     `json:"changedBy,omitempty"`
	ChangedAt *time.Time `json:"changedAt,omitempty"`

	Bindings []Binding `json:"bindings"`
	Grants   []Grant   `json:"grants"`
	// AllowSelfApproval means that the person who started a rollout may also approve it.
	AllowSelfApproval bool `json:"allowSelfApproval"`
	// LimitPasswords means that the roles also limit what a password may push at headquarters.
	LimitPasswords bool `json:"limitPasswords,omitempty"`

	// People lists the persons who have several names, or a name that resembles another person's name. Only
	// headquarters has this list.
	People []Person `json:"people,omitempty"`
	// Revoked are the sites and users whose earlier certificates are refused.
	Revoked []Revoked `json:"revoked,omitempty"`
}

// Revoked is a site or user whose certificates are refused if they were issued before a certain time.
type Revoked struct {
	// ID is the identity as the certificate contains it, such as "user/alice".
	ID     string     `json:"id"`
	Before *time.Time `json:"before"`
	By     string     `json:"by"`
}

// Binding gives a role to people.
type Binding struct {
	Role         string   `json:"role"`
	Users        []string `json:"users"`
	Teams        []string `json:"teams,omitempty"`
	Groups       []string `json:"groups,omitempty"`
	Repositories []string `json:"repositories,omitempty"`
}

// Grant allows some groups to get some repositories. Both lists contain patterns.
type Grant struct {
	Groups       []string `json:"groups"`
	Repositories []string `json:"repositories"`
}

// Person lists the names of one person. The list keeps a person from starting a rollout under one name and
// approving it under another.
type Person struct {
	Names []string `json:"names"`
}

// AccessOf converts the access table to its document.
func AccessOf(access *catalogv1.Access) Access {
	doc := Access{
		SchemaVersion:     SchemaVersion,
		Version:           access.GetVersion(),
		ChangedBy:         access.GetChangedBy(),
		ChangedAt:         timeOrNil(access.GetChangedAt()),
		Bindings:          []Binding{},
		Grants:            []Grant{},
		AllowSelfApproval: access.GetAllowSelfApproval(),
		LimitPasswords:    access.GetLimitPasswords(),
	}

	for _, b := range access.GetBindings() {
		doc.Bindings = append(doc.Bindings, Binding{
			Role:         b.GetRole(),
			Users:        append([]string{}, b.GetUsers()...), // never nil, so that JSON has [] and not null
			Teams:        b.GetTeams(),
			Groups:       b.GetGroups(),
			Repositories: b.GetRepositories(),
		})
	}
	for _, g := range access.GetGrants() {
		doc.Grants = append(doc.Grants, Grant{Groups: g.GetGroups(), Repositories: g.GetRepositories()})
	}
	for _, p := range access.GetPeople() {
		doc.People = append(doc.People, Person{Names: append([]string{}, p.GetNames()...)})
	}

	for _, r := range access.GetRevocations() {
		// Skip the entries that are not about certificates. The same list also stores revoked pull accounts,
		// and takeovers from Harbor's replication.
		if catalog.IsTakeover(r) || pull.IsRevocation(r) {
			continue
		}
		doc.Revoked = append(doc.Revoked, Revoked{ID: r.GetId(), Before: timeOrNil(r.GetAt()), By: r.GetBy()})
	}

	return doc
}

// Text lists the bindings, the grants, the people with several names, and the revoked certificates.
func (d Access) Text(style Style) string {
	var out strings.Builder
	out.WriteString(d.bindingsText(style))
	if d.LimitPasswords && len(d.Bindings) > 0 {
		out.WriteString("\nRoles also limit the passwords for pushes at headquarters.\n")
	}

	if len(d.Grants) > 0 {
		rows := make([][]cell, 0, len(d.Grants))
		for _, g := range d.Grants {
			rows = append(rows, []cell{listOrAll(g.Groups), listOrAll(g.Repositories)})
		}
		out.WriteString("\n" + table(style, []string{"GROUPS", "MAY HAVE"}, rows))
	}

	if len(d.People) > 0 {
		rows := make([][]cell, 0, len(d.People))
		for _, p := range d.People {
			rows = append(rows, []cell{listOrAll(p.Names)})
		}
		out.WriteString("\n" + table(style, []string{"NAMES OF ONE PERSON"}, rows))
	}

	if len(d.Revoked) > 0 {
		rows := make([][]cell, 0, len(d.Revoked))
		for _, r := range d.Revoked {
			rows = append(rows, []cell{plain(r.ID), plain(timeText(r.Before)), plain(r.By)})
		}
		out.WriteString("\n" + table(style, []string{"REVOKED", "CERTIFICATES BEFORE", "BY"}, rows))
	}

	return out.String()
}

// bindingsText returns the table of the bindings, or a sentence if there is nothing to list.
func (d Access) bindingsText(style Style) string {
	// A caller who may not view the whole table gets only their own bindings. If they have none, the agent
	// sends one binding that names nobody.
	namesAnybody := func(b Binding) bool { return len(b.Users)+len(b.Teams) > 0 }
	switch {
	case len(d.Bindings) == 0 && len(d.Grants) > 0:
		return "No bindings: everybody with a user certificate may operate, publish and approve.\n"
	case len(d.Bindings) == 0:
		return "No bindings: everybody with a user certificate may do everything.\n"
	case !slices.ContainsFunc(d.Bindings, namesAnybody):
		return "You have no role. An administrator of the fabric can give you one with: fanoutctl apply -f FILE\n"
	}

	rows := make([][]cell, 0, len(d.Bindings))
	for _, b := range d.Bindings {
		people := slices.Clone(b.Users)
		for _, t := range b.Teams {
			people = append(people, "team "+t)
		}
		appliesTo := listOrAll(b.Groups)
		if len(b.Repositories) > 0 {
			appliesTo = listOrAll(b.Repositories)
		}
		rows = append(rows, []cell{plain(b.Role), plain(strings.Join(people, ", ")), appliesTo})
	}
	return table(style, []string{"ROLE", "USERS", "GROUPS OR REPOSITORIES"}, rows)
}

// listOrAll returns a cell that lists items, or says "all" if there are none.
func listOrAll(items []string) cell { return plain(cmp.Or(strings.Join(items, ", "), "all")) }

// Permission is the document of `access can`. It reports whether a user may run a command.
type Permission struct {
	SchemaVersion int    `json:"schemaVersion"`
	User          string `json:"user"`
	Command       string `json:"command"`
	Allowed       bool   `json:"allowed"`
	Reason        string `json:"reason,omitempty"`
}

// Text returns "yes", or "no" and the reason.
func (p Permission) Text(Style) string {
	if p.Allowed {
		return "yes\n"
	}
	return "no: " + p.Reason + "\n"
}
