package admin

import (
	"fmt"
	"path"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/auth/htpasswd"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/identity"
)

// This file tells the person who revokes or removes somebody which access remains.

// revocationWarnings returns what the revocation of some certificates does not end.
func (s *AccessHandlers) revocationWarnings(id identity.ID) []string {
	if id.User != "" {
		return append(s.passwordWarnings(id.User), namesakeWarnings(s.Node.Catalog().Access(), id)...)
	}
	hasKeys := s.Config.Authority.Dir != "" || s.Config.Trust.Key != ""
	if id.Group == s.Config.Group && hasKeys {
		return []string{fmt.Sprintf("%s is a site of headquarters, so its disk may have the CA and the signing key; "+
			"if somebody else can read that disk, replace both (docs/security.md#when-a-key-is-stolen)", id.Site)}
	}
	return nil
}

// passwordWarnings warns if a user has a password for this member's embedded registry.
func (s *AccessHandlers) passwordWarnings(user string) []string {
	file := s.Config.Registry.Auth.Htpasswd
	if file == "" {
		return nil
	}
	var users *htpasswd.Users
	content, err := files.ReadFile(file)
	if err == nil {
		users, err = htpasswd.Parse(file, content)
	}
	if err != nil {
		return []string{fmt.Sprintf("%s can't tell whether %s has a password for pushes; check registry.auth.htpasswd there: %v",
			s.Config.Site, user, err)}
	}
	if !users.Has(user) {
		return nil
	}
	return []string{fmt.Sprintf("%s can still push and delete images with a password; remove that user from %s at each member of %s",
		user, file, s.Config.Group)}
}

// namesakeWarnings names the other identities of a user that have a role. It uses the rule of approvals to decide which
// names belong to one person.
func namesakeWarnings(table *catalogv1.Access, id identity.ID) (warnings []string) {
	revoked := path.Join(id.Group, id.User)
	var names []string
	for _, b := range table.GetBindings() {
		names = append(names, b.GetUsers()...)
	}
	slices.Sort(names)
	strict := &catalogv1.Access{Bindings: table.GetBindings(), People: table.GetPeople()} // without allowSelfApproval
	for _, name := range slices.Compact(names) {
		samePerson := access.MayApprove(strict, access.Person{Name: name}, revoked) != nil
		if samePerson && name != revoked {
			warnings = append(warnings, fmt.Sprintf("this revocation does not cover %s, who has a role; "+
				"if that is the same person, remove that name from the access file", name))
		}
	}
	return warnings
}

// removalWarnings warns if a member that was removed has never been revoked.
func (s *GroupHandlers) removalWarnings(site string) []string {
	id := identity.ID{Group: s.Config.Group, Site: site}
	revoked := slices.ContainsFunc(s.Node.Catalog().Access().GetRevocations(), func(r *catalogv1.Revocation) bool {
		return r.GetId() == id.String()
	})
	if revoked || s.Config.TLS.Cert == "" {
		return nil
	}
	return []string{fmt.Sprintf("the certificate of %s stays valid until it expires or is revoked; to end it now, run at headquarters: "+
		"fanoutctl ca revoke site %[1]s --group %s", site, id.Group)}
}
