package diagnose

import (
	"strings"

	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/internal/text/phrase"
)

// maxNamedAccounts limits the number of pull accounts, and of repository patterns, that a check lists.
const maxNamedAccounts = 5

// checkClients describes who can pull from the embedded registry. It warns if the registry uses outdated pull
// rules, or if it requires a login that nobody has.
func (d *Doctor) checkClients() []Check {
	const name = "registry clients"
	clients := serving.DescribeClients(d.Config)
	if clients == "" {
		return nil // the registry is not the embedded one, or has no URL
	}

	rules := pull.For(d.Node.Catalog(), d.Config.Group)

	// d.Pull describes the rules that the registry enforces. If they differ from the catalog's rules, the
	// registry has kept earlier ones.
	if d.Pull().GetChecksum() != rules.State().GetChecksum() {
		return []Check{Warn(name, "the registry keeps its last rules for pulls, because the agent has no newer ones",
			"if headquarters was restored or set up again, apply a Group document that sets pull for this group")}
	}

	detail := describePullRules(rules, clients)
	requiresLogin := rules.Private || len(rules.Login) > 0
	hasLogins := len(rules.Accounts) > 0 || d.Config.Registry.Auth.Htpasswd != ""
	if requiresLogin && !hasLogins {
		return []Check{Warn(name, detail+", and no pull account is valid here",
			"at headquarters, run fanoutctl pull-account create")}
	}
	return []Check{pass(name, detail)}
}

// describePullRules describes which repositories need a login, and which pull accounts exist. clients is the
// sentence about who can pull the other repositories.
func describePullRules(rules pull.Rules, clients string) string {
	var restricted []string
	if rules.Private {
		restricted = append(restricted, "private projects")
	}
	restricted = append(restricted, rules.Login...) // patterns of repositories

	parts := []string{clients}
	if len(restricted) > 0 {
		parts = []string{"a login is required for " + phrase.List(restricted, maxNamedAccounts), "for the rest, " + clients}
	}

	var accounts []string
	for _, a := range rules.Accounts {
		accounts = append(accounts, a.Name)
	}
	if len(accounts) > 0 {
		parts = append(parts, "pull accounts: "+phrase.List(accounts, maxNamedAccounts))
	}
	return strings.Join(parts, "; ")
}
