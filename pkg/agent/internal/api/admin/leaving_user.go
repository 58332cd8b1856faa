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
	// maxRemaining bounds the warnings of one kind, and the names in one warning.
	maxRemaining = 10
	// auditSkew is how much the clocks in the audit logs of two members may differ.
	auditSkew = time.Minute
)

// leaver is a person whose certificates are revoked, with all that the agents know about their other access.
type leaver struct {
	person
	table *catalogv1.Access
	found *adminv1.CredentialsResponse
}

// userWarnings names all access that a user has besides their certificates, and what could not be checked.
func (s *AccessHandlers) userWarnings(ctx context.Context, user string) []string {
	snap := s.Node.Catalog()
	who := person{user, snap.Access().GetPeople()}
	l := leaver{who, snap.Access(), s.gatherCredentials(ctx, who)}
	return slices.Concat(
		l.unknownName(),
		limitWarnings(l.passwords(), "password"),
		l.namesakes(),
		l.logins(),
		limitWarnings(l.joinTokens(snap.Tokens(), s.Env.Now()), "join token"),
		l.certificates(),
		l.pullSecrets(),
		limitWarnings(l.reporters(), "reporter token"),
		limitWarnings(l.unreadable(), "unreadable file"),
		l.absent(),
		[]string{"fanout can't see accounts in Harbor, shell access to the agents' machines, copies of backups or of " +
			"root.key, or joins that its audit log has lost"},
	)
}

// limitWarnings sorts the warnings of one kind, and counts those that are too many.
func limitWarnings(warnings []string, kind string) []string {
	slices.Sort(warnings)
	if len(warnings) <= maxRemaining {
		return warnings
	}
	rest := phrase.Count(len(warnings)-maxRemaining, "more "+kind)
	return append(warnings[:maxRemaining], "not shown: "+rest+"; deal with those above, and repeat this command")
}

// listOnce lists names in order, each once.
func listOnce(names []string) string {
	return phrase.List(slices.Compact(slices.Sorted(slices.Values(names))), maxRemaining)
}

// unknownName warns of a name that may be mistyped. It is not refused, since headquarters has no list of all certificates.
func (l leaver) unknownName() []string {
	givesRole := func(b *catalogv1.AccessBinding) bool { return slices.Contains(b.GetUsers(), l.name) }
	isJoin := func(joined *adminv1.CallsResponse) bool { return joined.GetUser() == l.name }
	isKnown := slices.ContainsFunc(l.table.GetBindings(), givesRole) || slices.ContainsFunc(l.found.GetJoins(), isJoin) ||
		len(l.found.GetPasswords()) > 0 || len(l.found.GetTokenCalls()) > 0
	if isKnown {
		return nil
	}
	return []string{fmt.Sprintf("no role, join or password has the name %s; check its spelling with: fanoutctl access list", l.name)}
}

func (l leaver) passwords() (warnings []string) {
	sitesByFix := map[string][]string{}
	for _, p := range l.found.GetPasswords() {
		fix := "run there: htpasswd -D " + phrase.ShellQuote(p.GetFile()) + " " + phrase.ShellQuote(p.GetUser())
		sitesByFix[fix] = append(sitesByFix[fix], p.GetSite())
	}
	for fix, sites := range sitesByFix {
		warnings = append(warnings, fmt.Sprintf("%s still has a password for pushes at %s; %s", l.name, listOnce(sites), fix))
	}
	return warnings
}

// namesakes names the other identities of the person that have a role.
func (l leaver) namesakes() (warnings []string) {
	var names []string
	for _, b := range l.table.GetBindings() {
		names = append(names, b.GetUsers()...)
	}
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if l.hasName(name) && name != l.name {
			warnings = append(warnings, fmt.Sprintf("this revocation does not cover %s, who has a role; if that is the same "+
				"person, remove that name from the access file, and run: fanoutctl apply -f FILE", name))
		}
	}
	return warnings
}

// logins warns if a login can give access to somebody whom the table does not name. Only the login server knows a
// person's teams.
func (l leaver) logins() []string {
	var teams []string
	for _, b := range l.table.GetBindings() {
		teams = append(teams, b.GetTeams()...)
	}
	groups, all := access.Views(l.table, access.Person{Name: access.OIDC, Teams: teams})
	givesAccess := all || len(groups) > 0
	if !givesAccess || len(l.found.GetLoginServers()) == 0 {
		return nil
	}
	text := fmt.Sprintf("%s may still log in at %s", l.name, listOnce(l.found.GetLoginServers()))
	if len(teams) > 0 {
		text += ", and have a role through a team (" + listOnce(teams) + ")"
	}
	return []string{text + "; disable that account at the login server"}
}

// joinTokens names the unused tokens that the person created under other names. The revocation deletes the rest.
func (l leaver) joinTokens(tokens []*catalogv1.JoinToken, now time.Time) (warnings []string) {
	for _, t := range tokens {
		creator := t.GetCreatedBy()
		usable := len(t.GetUsedBy()) == 0 && t.GetEndsAt().AsTime().After(now)
		deleted := creator == l.name || t.GetUser() == l.name
		if usable && !deleted && l.hasName(creator) {
			warnings = append(warnings, fmt.Sprintf("%s created a join token for %s; run: fanoutctl token delete %s",
				creator, t.GetSite(), join.TokenID(t.GetKey())))
		}
	}
	return warnings
}

// certificates names the users and sites that joined with the person's tokens. The person may have used those tokens.
func (l leaver) certificates() (warnings []string) {
	namesByKind := map[string][]string{}
	for _, joined := range l.found.GetJoins() {
		kind := "user"
		name, isSite := strings.CutPrefix(joined.GetUser(), "site ")
		if isSite {
			kind = "site"
		}
		isRevokedNow := !isSite && name == l.name
		if !isRevokedNow && l.invited(name, joined) {
			namesByKind[kind] = append(namesByKind[kind], name)
		}
	}
	for _, kind := range slices.Sorted(maps.Keys(namesByKind)) {
		names := namesByKind[kind]
		list := listOnce(names)
		if len(names) > maxRemaining {
			list += " (see 'fanoutctl audit --user " + l.name + "')"
		}
		warnings = append(warnings, fmt.Sprintf("these %[1]ss got certificates with tokens of %[2]s: %[3]s; "+
			"if %[2]s may have the key of one, run: fanoutctl ca revoke %[1]s NAME", kind, l.name, list))
	}
	return warnings
}

// invited reports whether the person created a token for a name before it joined, and after its last revocation.
func (l leaver) invited(name string, joined *adminv1.CallsResponse) bool {
	var revoked time.Time
	for _, r := range l.table.GetRevocations() {
		if r.GetId() == joined.GetIdentity() {
			revoked = r.GetAt().AsTime()
		}
	}
	latest := joined.GetTime().AsTime().Add(auditSkew)
	return slices.ContainsFunc(l.found.GetTokenCalls(), func(c *adminv1.CallsResponse) bool {
		created := c.GetTime().AsTime()
		return slices.Contains(c.GetSubjects(), name) && created.After(revoked) && created.Before(latest)
	})
}

func (l leaver) pullSecrets() (warnings []string) {
	for _, account := range pull.TableOf(l.table).Accounts {
		rotate := "fanoutctl pull-account rotate " + phrase.ShellQuote(account.GetName())
		secrets := account.GetSecrets()
		var steps []string
		if len(secrets) == 2 && l.hasName(secrets[1].GetCreatedBy()) {
			steps = append(steps, rotate+" --abort")
			secrets = secrets[:1]
		}
		if len(secrets) > 0 && l.hasName(secrets[0].GetCreatedBy()) {
			if len(secrets) == 1 {
				steps = append(steps, rotate)
			}
			steps = append(steps, "give your clusters the new secret", rotate+" --finish")
		}
		if len(steps) > 0 {
			warnings = append(warnings, fmt.Sprintf("%s created a secret of the pull account %s; to end it: %s",
				l.name, account.GetName(), strings.Join(steps, ", then ")))
		}
	}
	return warnings
}

func (l leaver) reporters() (warnings []string) {
	for _, r := range l.found.GetReporters() {
		t := r.GetToken()
		warnings = append(warnings, fmt.Sprintf("%s created a token of the reporter %s; give the reporter a new one, and run: "+
			"fanoutctl token delete --group %s %s", t.GetCreatedBy(), t.GetName(), r.GetGroup(), join.TokenID(t.GetKey())))
	}
	return warnings
}

func (l leaver) unreadable() (warnings []string) {
	for _, a := range l.found.GetUnreadable() {
		warnings = append(warnings, fmt.Sprintf("%s was not fully checked (%s); fix that, and repeat this command",
			a.GetSite(), a.GetReason()))
	}
	return warnings
}

// absent names the agents that did not answer, those of headquarters first.
func (l leaver) absent() []string {
	route.SortAbsent(l.found.GetAbsent())
	var names []string
	for _, a := range l.found.GetAbsent() {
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
		"reachable and up to date", phrase.List(names, maxRemaining))}
}
