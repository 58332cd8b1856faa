package harborsetup

import (
	"cmp"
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

// agent is the agent on this machine, as it is configured before the setup.
type agent struct {
	file   string         // the absolute path of its configuration
	text   []byte         // of that file; nil: it does not exist
	config *config.Config // empty if the file does not exist

	username       string
	password       secretFile // the path is empty if there is none
	usesThisHarbor bool       // its registry is the Harbor that is set up
}

// readAgent reads a configuration, and the password that it names. The configuration need not exist. If text is
// not nil, it stands for the content of the file.
func readAgent(file string, text []byte, env func(string) (string, bool)) (a agent, err error) {
	a = agent{file: file, config: &config.Config{}}
	if err := files.Abs(&a.file); err != nil {
		return a, err
	}
	if text == nil {
		text, err = files.ReadFile(a.file)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return a, nil
	}
	if err != nil {
		return a, err
	}
	if a.config, err = config.Parse(a.file, text, env); err != nil {
		return a, err
	}
	r := a.config.Registry
	a.text = text
	a.username = r.Username
	if r.PasswordFile != "" {
		err = files.Abs(&r.PasswordFile)
		a.password = readSecret(r.PasswordFile)
	}
	return a, err
}

func (a agent) isConfigured() bool { return a.text != nil }

// uses reports whether the agent logs in with an account.
func (a agent) uses(acct *account) bool { return a.username == acct.login }

// needsForOtherAccount reports whether the agent reads the password of another account from a file.
func (a agent) needsForOtherAccount(file string, acct *account) bool {
	return file == a.password.path && a.username != "" && !a.uses(acct)
}

// Each site has a robot account of its own. Harbor shows a secret only once, so a second agent could get it only
// by renewing it, which would lock out the first one.

// commonRobot is the account that earlier versions gave to all agents. A site keeps it as long as it has the
// password. It is also the account of an agent without a configuration, whose site is not known.
const commonRobot = "fanout"

// repeatedSeparators matches what the name of a site may have, and that of a robot account may not.
var repeatedSeparators = regexp.MustCompile(`[._-]{2,}`)

// accountNames returns the names that the site's account can have, best first and without Harbor's prefix.
// chosen is the name that the user has asked for, if any.
func (a agent) accountNames(chosen, prefix string) []string {
	if chosen != "" {
		return []string{chosen}
	}
	names := []string{commonRobot}
	if site := a.config.Site; site != "" {
		names = []string{commonRobot + "-" + repeatedSeparators.ReplaceAllString(site, "-"), commonRobot}
	}
	if used, found := strings.CutPrefix(a.username, prefix); found && used != "" {
		names = []string{used, names[0]}
	}
	return slices.Compact(names)
}

// description returns the description of the site's account. It shows who uses the account.
func (a agent) description() string {
	return strings.TrimSuffix(harborrights.AgentDescription+" at "+a.config.Site, " at ")
}

// owns reports whether no other agent uses an account.
func (a agent) owns(r *harbor.Robot) bool {
	return a.config.Site != "" && r.Description == a.description()
}

// borrows reports whether the agent has the password of an account that another site takes for its own.
func (a agent) borrows(acct *account) bool {
	ofOtherSite := strings.HasPrefix(acct.robot.Description, harborrights.AgentDescription+" at ") && !a.owns(acct.robot)
	return a.config.Site != "" && acct.canLogIn() && ofOtherSite
}

// chooseAccount returns the site's account among those that it can have. It prefers one that works, then one
// that can be repaired, then a new one. If all belong to others, it returns the first of them and false.
// chosen means that the user has named the account.
func (a agent) chooseAccount(candidates []*account, isNamedByUser bool) (acct *account, ok bool) {
	var repairable, unused *account
	for _, acct := range candidates {
		switch {
		case acct.robot == nil:
			unused = cmp.Or(unused, acct)
		case acct.canLogIn():
			return acct, true
		case a.owns(acct.robot), acct.secret != "" && (isNamedByUser || a.uses(acct)): // the secret may work once it is enabled
			repairable = cmp.Or(repairable, acct)
		}
	}
	acct = cmp.Or(repairable, unused)
	return cmp.Or(acct, candidates[0]), acct != nil
}

// choosePasswordFile returns the file for the secret of an account. That is the usual file, unless the agent
// needs it as it is, or an earlier run has chosen the other one. ok is false if the file has something else.
func (a agent) choosePasswordFile(acct *account, usual, other secretFile) (f secretFile, ok bool) {
	isAvailable := func(f secretFile) bool {
		outdated := a.usesThisHarbor && a.uses(acct) && f.text == a.password.text
		return f.text == "" || f.text == acct.secret || outdated
	}
	needed := usual.path == a.password.path && a.username != ""
	if usual.err == nil && !isAvailable(usual) && (needed || other.text != "" && other.text == acct.secret) {
		return other, isAvailable(other)
	}
	return usual, isAvailable(usual)
}
