package harborsetup

import (
	"errors"
	"io/fs"
	"regexp"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/app/install/harborrights"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// agent is the agent on this machine, as it is configured before the setup. Its methods decide which account
// the site uses, and which file holds the secret of that account. An account is a robot in Harbor with which
// an agent logs in.
type agent struct {
	file   string         // the absolute path of its configuration
	text   []byte         // the content of that file, or nil if the file does not exist
	config *config.Config // the parsed configuration, which is empty if the file does not exist

	username       string     // the login for its registry
	password       secretFile // the file with the password for that login; its path is empty if none is configured
	usesThisHarbor bool       // its registry is the Harbor that is being set up
}

// readAgent reads the configuration in file, and the password that it names. The file does not have to exist.
// If text is not nil, it is used in place of the file's content. env looks up the variables in the
// configuration.
func readAgent(file string, text []byte, env func(string) (string, bool)) (a agent, err error) {
	a = agent{file: file, config: &config.Config{}}
	if err := files.Abs(&a.file); err != nil {
		return a, err
	}

	if text == nil {
		text, err = files.ReadFile(a.file)
		if errors.Is(err, fs.ErrNotExist) {
			return a, nil
		}
		if err != nil {
			return a, err
		}
	}
	if a.config, err = config.Parse(a.file, text, env); err != nil {
		return a, err
	}

	a.text = text
	a.username = a.config.Registry.Username
	if path := a.config.Registry.PasswordFile; path != "" {
		if err := files.Abs(&path); err != nil {
			return a, err
		}
		a.password = readSecret(path)
	}
	return a, nil
}

// isConfigured reports whether the agent has a configuration.
func (a agent) isConfigured() bool { return a.text != nil }

// uses reports whether the agent's configuration names acct as its login.
func (a agent) uses(acct *account) bool { return a.username == acct.login }

// logsInWith reports whether the agent has a login, and reads its password from file.
func (a agent) logsInWith(file string) bool { return a.username != "" && file == a.password.path }

// needsForOtherAccount reports whether file is the agent's password file, and the agent logs in with an
// account other than acct.
func (a agent) needsForOtherAccount(file string, acct *account) bool {
	return a.logsInWith(file) && !a.uses(acct)
}

// Each site has a robot account of its own. Harbor returns a secret only once. To share an account, a second
// agent would have to renew the secret, and that would lock out the first agent.

// commonRobot is the name of the account that earlier versions gave to all agents. A site keeps that account
// as long as it has the password. An agent without a configuration also gets it, because the name of its site
// is unknown.
const commonRobot = "fanout"

// repeatedSeparators matches two or more separators in a row. The name of a site may have them, but the name
// of a robot account may not.
var repeatedSeparators = regexp.MustCompile(`[._-]{2,}`)

// accountNames returns the names that the site's account can have, in order of preference. The names lack
// prefix, which Harbor adds to the name of each robot. chosen is the name that the user has asked for, or "".
// For the site hq-a, the result is:
//   - only chosen, if it is set;
//   - otherwise the configured name and "fanout-hq-a", if the agent is configured to log in as a robot;
//   - otherwise "fanout-hq-a" and "fanout".
func (a agent) accountNames(chosen, prefix string) []string {
	if chosen != "" {
		return []string{chosen}
	}

	preferred := commonRobot
	if site := a.config.Site; site != "" {
		preferred = commonRobot + "-" + repeatedSeparators.ReplaceAllString(site, "-")
	}
	// The two names may be the same, and Compact then drops one.
	if used, isRobot := strings.CutPrefix(a.username, prefix); isRobot && used != "" {
		return slices.Compact([]string{used, preferred})
	}
	return slices.Compact([]string{preferred, commonRobot})
}

// description returns the description of the site's account in Harbor. It names the site, if that is known, so
// that a later run can find out who uses the account.
func (a agent) description() string {
	if a.config.Site == "" {
		return harborrights.AgentDescription
	}
	return harborrights.AgentDescription + " at " + a.config.Site
}

// owns reports whether the description of the robot r names this agent's site. No other agent uses such a
// robot.
func (a agent) owns(r *harbor.Robot) bool {
	return a.config.Site != "" && r.Description == a.description()
}

// usesOtherSitesAccount reports whether the agent can log in with an account whose description names another
// site as its owner. It returns false if the agent's own site is unknown.
func (a agent) usesOtherSitesAccount(acct *account) bool {
	if a.config.Site == "" || !acct.canLogIn() {
		return false
	}
	namesSomeSite := strings.HasPrefix(acct.robot.Description, harborrights.AgentDescription+" at ")
	return namesSomeSite && !a.owns(acct.robot)
}

// chooseAccount returns the site's account among the candidates, which must not be empty. It prefers an
// account that can log in, then an account that can be repaired, and then one that does not exist yet.
//
// ok is false if no candidate qualifies, because other agents may depend on all of them. acct is then the first
// candidate, for the error message. isNamedByUser is true if the user has named the account with --robot.
func (a agent) chooseAccount(candidates []*account, isNamedByUser bool) (acct *account, ok bool) {
	for _, c := range candidates {
		if c.exists() && c.canLogIn() {
			return c, true
		}
	}
	for _, c := range candidates {
		if c.exists() && a.canRepair(c, isNamedByUser) {
			return c, true
		}
	}
	for _, c := range candidates {
		if !c.exists() {
			return c, true
		}
	}
	return candidates[0], false
}

// canRepair reports whether the site can make an existing account work without locking out another agent.
func (a agent) canRepair(acct *account, isNamedByUser bool) bool {
	if a.owns(acct.robot) {
		return true // The secret may be renewed.
	}

	// The secret of a disabled or expired account is untested, but may work once the account is enabled. That is
	// tried only for an account that the user or the configuration names.
	isRequested := isNamedByUser || a.uses(acct)
	return isRequested && acct.secret != ""
}

// choosePasswordFile chooses the file for the secret of acct. It prefers usual, and falls back to other if usual
// holds another password. ok is false if the chosen file holds another password, which must not be overwritten.
// The caller must also check f.err, because a file that can't be read may count as empty.
func (a agent) choosePasswordFile(acct *account, usual, other secretFile) (f secretFile, ok bool) {
	if a.mayStoreSecret(acct, usual) {
		return usual, true
	}
	if usual.err != nil {
		return usual, false
	}

	// The usual file holds another password. If the agent logs in with it, the agent needs it until its restart.
	agentNeedsUsual := a.logsInWith(usual.path)
	// An earlier run may already have stored the secret in the other file.
	otherHasSecret := other.text != "" && other.text == acct.secret
	if agentNeedsUsual || otherHasSecret {
		return other, a.mayStoreSecret(acct, other)
	}
	return usual, false
}

// mayStoreSecret reports whether the secret of acct can be written to f without losing another password.
func (a agent) mayStoreSecret(acct *account, f secretFile) bool {
	if f.text == "" || f.text == acct.secret {
		return true
	}

	// The agent's old password for this same account may be overwritten with the account's current secret.
	agentUsesAccount := a.usesThisHarbor && a.uses(acct)
	return agentUsesAccount && f.text == a.password.text
}
