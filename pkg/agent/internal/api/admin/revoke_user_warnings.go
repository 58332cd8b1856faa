package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/join"
)

const (
	// maxListedWarnings is the maximum number of warnings of one kind, and of names in one warning.
	maxListedWarnings = 10
	// auditSkew is the tolerated difference between the clocks of two members, when their audit logs are
	// compared.
	auditSkew = time.Minute
)

// revokedUser is a person whose certificates are being revoked. Its methods return warnings about the other
// ways in which the person may still have access.
//
// A person may have several names. u.name is the one that is being revoked, and u.hasName matches all of them.
type revokedUser struct {
	person
	// table is the access table. Each of its bindings gives a role to some users and teams.
	table *catalogv1.Access
	// credentials is the result of searching all agents for the person's credentials. Its Joins are the audit
	// log's entries for all successful joins, and its TokenCalls are those in which the person created a join
	// token.
	credentials *adminv1.CredentialsResponse
}

// userWarnings returns warnings about all access that a user has besides their certificates, and about the
// places that could not be checked.
func (s *AccessHandlers) userWarnings(ctx context.Context, user string) []string {
	snap := s.Node.Catalog()
	who := person{user, snap.Access().GetPeople()}
	revoked := revokedUser{who, snap.Access(), s.gatherCredentials(ctx, who)}

	return slices.Concat(
		revoked.unknownNameWarnings(),
		limitWarnings(revoked.passwordWarnings(), "password"),
		revoked.otherNameWarnings(),
		revoked.loginWarnings(),
		limitWarnings(revoked.joinTokenWarnings(snap.Tokens(), s.Env.Now()), "join token"),
		revoked.certificateWarnings(),
		revoked.pullSecretWarnings(),
		limitWarnings(revoked.reporterWarnings(), "reporter token"),
		limitWarnings(revoked.unreadableFileWarnings(), "unreadable file"),
		revoked.absentAgentWarnings(),
		[]string{"fanout can't see accounts in Harbor, shell access to the agents' machines, copies of backups or of " +
			"root.key, or joins that its audit log has lost"},
	)
}

// limitWarnings sorts the warnings of one kind. It replaces those beyond maxListedWarnings with a single
// warning that gives their number.
func limitWarnings(warnings []string, kind string) []string {
	slices.Sort(warnings)
	if len(warnings) <= maxListedWarnings {
		return warnings
	}
	rest := phrase.Count(len(warnings)-maxListedWarnings, "more "+kind)
	return append(warnings[:maxListedWarnings], "not shown: "+rest+"; deal with those above, and repeat this command")
}

// listUnique returns the names as a sorted list for a message, without duplicates.
func listUnique(names []string) string {
	return phrase.List(slices.Compact(slices.Sorted(slices.Values(names))), maxListedWarnings)
}

// unknownNameWarnings warns if the name appears nowhere, and may therefore be mistyped. Such a name is not
// refused, since headquarters has no list of all certificates.
func (u revokedUser) unknownNameWarnings() []string {
	givesRole := func(b *catalogv1.AccessBinding) bool { return slices.Contains(b.GetUsers(), u.name) }
	isJoin := func(joined *adminv1.CallsResponse) bool { return joined.GetUser() == u.name }
	hasRole := slices.ContainsFunc(u.table.GetBindings(), givesRole)
	hasJoined := slices.ContainsFunc(u.credentials.GetJoins(), isJoin)
	hasCredentials := len(u.credentials.GetPasswords()) > 0 || len(u.credentials.GetTokenCalls()) > 0
	if hasRole || hasJoined || hasCredentials {
		return nil
	}

	return []string{fmt.Sprintf("no role, join or password has the name %s; check its spelling with: fanoutctl access list", u.name)}
}

// passwordWarnings warns about the person's passwords for embedded registries. Sites at which the same command
// removes the password share one warning.
func (u revokedUser) passwordWarnings() (warnings []string) {
	sitesByFix := map[string][]string{}
	for _, p := range u.credentials.GetPasswords() {
		fix := "run there: htpasswd -D " + phrase.ShellQuote(p.GetFile()) + " " + phrase.ShellQuote(p.GetUser())
		sitesByFix[fix] = append(sitesByFix[fix], p.GetSite())
	}

	for fix, sites := range sitesByFix {
		warnings = append(warnings, fmt.Sprintf("%s still has a password for pushes at %s; %s", u.name, listUnique(sites), fix))
	}
	return warnings
}

// otherNameWarnings warns about the person's other names that have a role in the access table.
func (u revokedUser) otherNameWarnings() (warnings []string) {
	var names []string
	for _, b := range u.table.GetBindings() {
		names = append(names, b.GetUsers()...)
	}
	slices.Sort(names)

	for _, name := range slices.Compact(names) {
		if u.hasName(name) && name != u.name {
			warnings = append(warnings, fmt.Sprintf("this revocation does not cover %s, who has a role; if that is the same "+
				"person, remove that name from the access file, and run: fanoutctl apply -f FILE", name))
		}
	}
	return warnings
}

// loginWarnings warns if the person may still get access by logging in with OIDC, without being named in the
// access table. Only the login server knows the person's teams, so the check assumes that the person is in all
// teams.
func (u revokedUser) loginWarnings() []string {
	var teams []string
	for _, b := range u.table.GetBindings() {
		teams = append(teams, b.GetTeams()...)
	}

	// The names of logins begin with access.OIDC, so the bare prefix is a login that no binding names.
	unnamedLogin := access.Person{Name: access.OIDC, Teams: teams}
	viewableGroups, viewsAll := access.Views(u.table, unnamedLogin)
	givesAccess := viewsAll || len(viewableGroups) > 0
	if !givesAccess || len(u.credentials.GetLoginServers()) == 0 {
		return nil
	}

	text := fmt.Sprintf("%s may still log in at %s", u.name, listUnique(u.credentials.GetLoginServers()))
	if len(teams) > 0 {
		text += ", and have a role through a team (" + listUnique(teams) + ")"
	}
	return []string{text + "; disable that account at the login server"}
}

// joinTokenWarnings warns about unused join tokens that the person created under another name. The revocation
// itself deletes the tokens that were created by, or for, the revoked name.
func (u revokedUser) joinTokenWarnings(tokens []*catalogv1.JoinToken, now time.Time) (warnings []string) {
	for _, t := range tokens {
		creator := t.GetCreatedBy()
		usable := len(t.GetUsedBy()) == 0 && t.GetEndsAt().AsTime().After(now)
		isDeletedByRevocation := creator == u.name || t.GetUser() == u.name
		if usable && !isDeletedByRevocation && u.hasName(creator) {
			warnings = append(warnings, fmt.Sprintf("%s created a join token for %s; run: fanoutctl token delete %s",
				creator, t.GetSite(), join.TokenID(t.GetKey())))
		}
	}
	return warnings
}

// certificateWarnings warns about the users and sites that joined with tokens that the person created. The
// person may have used those tokens, and so may have the keys of their certificates.
func (u revokedUser) certificateWarnings() (warnings []string) {
	namesByKind := map[string][]string{}
	for _, joined := range u.credentials.GetJoins() {
		kind, name := whoJoined(joined)
		isRevokedNow := kind == "user" && name == u.name
		if !isRevokedNow && u.hasInvited(name, joined) {
			namesByKind[kind] = append(namesByKind[kind], name)
		}
	}

	for _, kind := range slices.Sorted(maps.Keys(namesByKind)) {
		names := namesByKind[kind]
		list := listUnique(names)
		if len(names) > maxListedWarnings {
			list += " (see 'fanoutctl audit --user " + u.name + "')"
		}
		warnings = append(warnings, fmt.Sprintf("these %[1]ss got certificates with tokens of %[2]s: %[3]s; "+
			"if %[2]s may have the key of one, run: fanoutctl ca revoke %[1]s NAME", kind, u.name, list))
	}
	return warnings
}

// whoJoined returns who has joined according to an entry of the audit log. kind is "user" or "site".
func whoJoined(joined *adminv1.CallsResponse) (kind, name string) {
	if site, isSite := strings.CutPrefix(joined.GetUser(), "site "); isSite {
		return "site", site
	}
	return "user", joined.GetUser()
}

// hasInvited reports whether a join may have used a token that the person created for name. The token must be
// older than the join. It must also be newer than the last revocation of the identity that joined.
func (u revokedUser) hasInvited(name string, joined *adminv1.CallsResponse) bool {
	var revokedAt time.Time
	for _, r := range u.table.GetRevocations() {
		if r.GetId() == joined.GetIdentity() {
			revokedAt = r.GetAt().AsTime()
		}
	}

	latest := joined.GetTime().AsTime().Add(auditSkew)
	return slices.ContainsFunc(u.credentials.GetTokenCalls(), func(c *adminv1.CallsResponse) bool {
		created := c.GetTime().AsTime()
		return slices.Contains(c.GetSubjects(), name) && created.After(revokedAt) && created.Before(latest)
	})
}

// pullSecretWarnings warns about each pull account for which the person created a secret, and lists the steps
// that invalidate the secret.
func (u revokedUser) pullSecretWarnings() (warnings []string) {
	for _, account := range pull.TableOf(u.table).Accounts {
		if steps := u.stepsToEndSecrets(account); len(steps) > 0 {
			warnings = append(warnings, fmt.Sprintf("%s created a secret of the pull account %s; to end it: %s",
				u.name, account.GetName(), strings.Join(steps, ", then ")))
		}
	}
	return warnings
}

// stepsToEndSecrets returns the steps that invalidate the secrets which the person created for a pull account.
// An account has one secret. During a rotation it has two: the old one, and then the new one.
func (u revokedUser) stepsToEndSecrets(account *catalogv1.PullAccount) (steps []string) {
	secrets := account.GetSecrets()
	isRotating := len(secrets) > 1
	createdOld := len(secrets) > 0 && u.hasName(secrets[0].GetCreatedBy())
	createdNew := len(secrets) == 2 && u.hasName(secrets[1].GetCreatedBy())
	rotate := "fanoutctl pull-account rotate " + phrase.ShellQuote(account.GetName())

	// Aborting the rotation ends the new secret.
	if createdNew {
		steps = append(steps, rotate+" --abort")
		isRotating = false
	}

	// Only a finished rotation ends the old secret.
	if createdOld {
		if !isRotating {
			steps = append(steps, rotate)
		}
		steps = append(steps, "give your clusters the new secret", rotate+" --finish")
	}
	return steps
}

// reporterWarnings warns about the reporter tokens that the person created.
func (u revokedUser) reporterWarnings() (warnings []string) {
	for _, r := range u.credentials.GetReporters() {
		t := r.GetToken()
		warnings = append(warnings, fmt.Sprintf("%s created a token of the reporter %s; give the reporter a new one, and run: "+
			"fanoutctl token delete --group %s %s", t.GetCreatedBy(), t.GetName(), r.GetGroup(), join.TokenID(t.GetKey())))
	}
	return warnings
}

// unreadableFileWarnings warns about the sites that could not read a file during the search.
func (u revokedUser) unreadableFileWarnings() (warnings []string) {
	for _, a := range u.credentials.GetUnreadable() {
		warnings = append(warnings, fmt.Sprintf("%s was not fully checked (%s); fix that, and repeat this command",
			a.GetSite(), a.GetReason()))
	}
	return warnings
}

// absentAgentWarnings warns about the agents that did not answer the search. It lists those of headquarters
// first.
func (u revokedUser) absentAgentWarnings() []string {
	route.SortAbsent(u.credentials.GetAbsent())
	var names []string
	for _, a := range u.credentials.GetAbsent() {
		if a.GetSite() != "" {
			names = append(names, a.GetSite())
		} else {
			names = append(names, a.GetGroup()+"/**")
		}
	}

	if len(names) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("passwords and tokens were not checked at %s; repeat this command when those agents are "+
		"reachable and up to date", phrase.List(names, maxListedWarnings))}
}
