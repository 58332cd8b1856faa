package diagnose

import (
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/setup"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// maxNamedUsers limits the number of users that a check lists.
const maxNamedUsers = 10

// checkPasswords warns if a password for the embedded registry of headquarters may push to every repository. It names
// the users whom no role allows to push, since the limit locks them out.
func (d *Doctor) checkPasswords() []Check {
	const name = "push passwords"
	if !setup.HasPasswordsForTree(d.Config) {
		return nil
	}
	if !d.Node.Replayed() {
		return []Check{Unknown(name, "the roles are not known until the group has a leader")}
	}

	table := d.Node.Catalog().Access()
	users, err := setup.ReadUsers(d.Config.Registry.Auth.Htpasswd)
	if err != nil {
		return nil // checkConfig reports a file that can't be read.
	}
	withoutRole := phrase.List(usersWhoMayNotPush(table, d.Config.Group, users), maxNamedUsers)

	if table.GetLimitPasswords() && !access.Open(table) {
		detail := "roles limit what each password may push"
		if withoutRole != "" {
			detail += "; no role allows pushes for " + withoutRole
		}
		return []Check{pass(name, detail)}
	}

	fix := "give the role publisher to each user who pushes, set limitPasswords: true in spec of the access file, and apply it"
	if withoutRole != "" {
		fix += "; that role is missing for " + withoutRole
	}
	return []Check{Warn(name, "each password may push to every repository", fix)}
}

// usersWhoMayNotPush returns those of the users whose roles allow no push to any repository of group.
func usersWhoMayNotPush(table *catalogv1.Access, group string, users []string) (names []string) {
	push := access.Action{Verb: access.Publish, Group: group, AnyRepository: true}
	for _, user := range users {
		if access.Check(table, setup.PasswordUser(user), push) != nil {
			names = append(names, user)
		}
	}
	return names
}
