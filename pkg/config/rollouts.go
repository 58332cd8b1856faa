package config

import (
	"net/url"
	"strings"

	"github.com/fanout-io/fanout/internal/auth/origin"
)

// validateLogins checks rollouts.logins, the credentials for the servers that the checks of a rollout ask. Each of
// these servers must be allowed by rollouts.checks.
func (c *Config) validateLogins(v *validator) {
	const key = "rollouts.logins"
	if len(c.Rollouts.Logins) > 0 && !c.Headquarters() {
		v.fail(key, "is only for headquarters, which runs the rollouts; remove it")
	}

	var earlierURLs []string
	for i, login := range c.Rollouts.Logins {
		u, err := url.Parse(login.URL)
		// origin.Check also accepts a host with a wildcard, but a login is for one server.
		if err != nil || origin.Check(login.URL) != nil || strings.Contains(u.Host, "*") {
			v.failItem(key, i, "%q is not the address of one server; write https://HOST[:PORT]", login.URL)
			continue
		}

		isDuplicate := origin.Allows(earlierURLs, u) // Allows reports whether an entry matches u.
		switch {
		case !origin.Allows(c.Rollouts.Checks, u):
			v.failItem(key, i, "%s is not in rollouts.checks; add it there", login.URL)
		case isDuplicate:
			v.failItem(key, i, "%s is listed twice; remove one of them", login.URL)
		case !login.hasValidCredentials():
			v.failItem(key, i, "%s: write either tokenFile, or username and passwordFile, or only caFile", login.URL)
		}
		earlierURLs = append(earlierURLs, login.URL)
	}
}

// hasValidCredentials reports whether the login has either a token, or a name and a password, or only a CA file.
func (l CheckLogin) hasValidCredentials() bool {
	hasToken := l.TokenFile != ""
	hasUsername := l.Username != ""
	hasPassword := l.PasswordFile != ""

	if hasUsername != hasPassword {
		return false
	}
	if hasToken && hasUsername {
		return false
	}
	return hasToken || hasUsername || l.CAFile != ""
}

// validateChecks checks rollouts.checks, the list of addresses that the checks of a rollout may ask.
func (c *Config) validateChecks(v *validator) {
	const key = "rollouts.checks"
	// An empty list counts as set: it allows no address, while nil allows all.
	if c.Rollouts.Checks != nil && !c.Headquarters() {
		v.fail(key, "is only for headquarters, which runs the rollouts; remove it")
	}
	for i, entry := range c.Rollouts.Checks {
		if err := origin.Check(entry); err != nil {
			v.failItem(key, i, "%q %v", entry, err)
		}
	}
}
