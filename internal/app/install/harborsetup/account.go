package harborsetup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/app/install/harborrights"
	"github.com/fanout-io/fanout/internal/names/harborversion"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/view"
)

// This file sets up the robot account with which the agent logs in to Harbor. s.agent is the agent as it is
// configured now, and s.want is what it should have afterwards.
//
// The secret of an account is its password. Harbor returns it only when it creates or renews the secret, and a
// renewal locks out everybody who has the old one. So the setup first looks for the secret on this machine.
//
// There are up to three password files:
//   - s.want.passwordFile is the file that the agent should read afterwards.
//   - s.agent.password is the file that the agent reads now.
//   - otherPasswordFile gets the secret if s.want.passwordFile has the password of another account.
//
// setUpAccount has three steps: findAccount chooses the account and looks for its secret, repairAccount updates an
// existing account, and setUpPassword stores the secret. That last step also creates a missing account.

// account is a robot account in Harbor that the site's agent uses, or could use.
type account struct {
	name  string        // the name without Harbor's prefix
	login string        // the name with Harbor's prefix
	robot *harbor.Robot // it is nil if the account does not exist
	// secret is the account's secret, or "" if no file has it. While the account is disabled or expired, the secret
	// can't be tested, so it is only a guess.
	secret string
}

// exists reports whether Harbor had the account when the setup looked it up.
func (acct *account) exists() bool { return acct.robot != nil }

// canLogIn reports whether the secret of the account is known, and the account is neither disabled nor
// expired.
func (acct *account) canLogIn() bool { return acct.secret != "" && acct.robot.Usable() }

// setUpAccount creates or repairs the site's account, stores its secret, and adds the result to the report.
func (s *Setup) setUpAccount(ctx context.Context) (*account, error) {
	version, err := s.harbor.Version(ctx)
	if err != nil {
		return nil, err
	}
	if err := harborrights.CheckVersion(version); err != nil {
		return nil, err
	}
	usesWebhooks := s.want.hookURL != ""
	rights := harborrights.For(version, usesWebhooks)
	s.noteUnavailableRights(version, rights)
	if err := s.checkFiles(); err != nil {
		return nil, err
	}

	acct, err := s.findAccount(ctx)
	if err != nil {
		return nil, err
	}
	rights = append(rights, s.optionalRights(acct, version)...)

	// A missing account is created by setUpPassword, because Harbor returns the secret when it creates the account.
	change := harbor.Created
	missing := rights
	if acct.exists() {
		missing = acct.robot.Lacks(rights)
		if change, err = s.repairAccount(ctx, acct, missing, version); err != nil {
			return nil, err
		}
	}

	passwordChange, err := s.setUpPassword(ctx, acct, rights)
	if err != nil {
		return nil, err
	}

	s.want.username = acct.login
	s.report.Account = view.HarborAccount{
		Name:           acct.login,
		Change:         string(change),
		PasswordFile:   s.want.passwordFile,
		PasswordChange: string(passwordChange),
	}
	for _, r := range rights {
		rightChange := createdIf(slices.Contains(missing, r))
		s.report.Account.Rights = append(s.report.Account.Rights,
			view.HarborRight{Right: r.String(), Change: string(rightChange), For: r.For})
	}
	return acct, nil
}

// optionalRights returns the optional rights that this agent gets. An account that may already make projects
// private keeps that right. The account does not have to exist yet.
func (s *Setup) optionalRights(acct *account, version string) (rights []harbor.Right) {
	hasRight := func(r harbor.Right) bool {
		return acct.exists() && len(acct.robot.Lacks([]harbor.Right{r})) == 0
	}
	if s.opts.FollowPrivate || hasRight(harborrights.MakePrivate) {
		rights = append(rights, harborrights.MakePrivate)
	}

	mayListRobots := !harborversion.Before(version, 2, 12, 0)
	if mayListRobots && s.pulls.hasProjectRobots() {
		rights = append(rights, harborrights.ListProjectRobots)
	}
	return rights
}

// createdIf returns harbor.Created if created is true, and otherwise harbor.Unchanged.
func createdIf(created bool) harbor.Change {
	if created {
		return harbor.Created
	}
	return harbor.Unchanged
}

// noteUnavailableRights adds notes about the rights that an account can't have in a version of Harbor.
// available are the rights that it can have.
func (s *Setup) noteUnavailableRights(version string, available []harbor.Right) {
	if !harborversion.IsKnown(version) {
		s.note("Harbor reports the version %q, so it is taken to be the newest.", view.Clean(version))
	}

	var unavailable []string
	usesWebhooks := s.want.hookURL != ""
	for _, r := range harbor.AgentRights(usesWebhooks) {
		if !slices.Contains(available, r) {
			unavailable = append(unavailable, fmt.Sprintf("  %s: %s", r, r.For))
		}
	}
	if len(unavailable) > 0 {
		s.note("In Harbor %s the account can't have these rights. Run this command again after an upgrade of Harbor.\n%s",
			view.Clean(version), strings.Join(unavailable, "\n"))
	}

	hasSystemRight := slices.ContainsFunc(available, func(r harbor.Right) bool { return r.System })
	if !hasSystemRight {
		s.note("The agent still lists the repositories, with more requests. It creates projects if Harbor's setting " +
			"Project Creation is Everyone.\nOtherwise create them yourself, and also the project fanout.")
	}
}

// readAccount reads the account with the given name from Harbor. The result has no secret, and its robot is
// nil if the account does not exist.
func (s *Setup) readAccount(ctx context.Context, name string) (acct *account, err error) {
	acct = &account{name: name, login: s.robotPrefix + name}
	acct.robot, err = s.harbor.Robot(ctx, name)
	if acct.robot != nil {
		acct.login = acct.robot.Name
	}
	return acct, err
}

// findAccount returns the account that the site should use. It prefers an account that can log in, then one
// that can be repaired, and then one that does not exist yet. It returns an error if all possible accounts
// belong to others.
func (s *Setup) findAccount(ctx context.Context) (*account, error) {
	var candidates []*account
	for _, name := range s.agent.accountNames(s.opts.Robot, s.robotPrefix) {
		acct, err := s.readAccount(ctx, name)
		if err != nil {
			return nil, err
		}
		if acct.exists() {
			if acct.secret, err = s.findSecret(ctx, acct); err != nil {
				return nil, err
			}
		}

		candidates = append(candidates, acct)
		if acct.canLogIn() {
			break // don't try to log in to the others
		}
	}

	isNamedByUser := s.opts.Robot != ""
	acct, ok := s.agent.chooseAccount(candidates, isNamedByUser)
	if !ok {
		return nil, s.unknownPasswordError(acct)
	}
	return acct, nil
}

// unknownPasswordError returns the error for an account that other agents may use, and whose password is not
// on this machine.
func (s *Setup) unknownPasswordError(acct *account) error {
	return &advice.Error{
		What: fmt.Sprintf("%s exists, and its password is not in %s", acct.login, s.want.passwordFile),
		Hint: "If another agent uses the account, copy the file with the password from there, or choose another " +
			"name with --robot.\nIf none does, delete the account first: add --remove --robot " + acct.name,
	}
}

// findSecret looks for the secret of an existing account in the password files, and tests each candidate with
// a login. It returns "" if no file has the secret. While the account is disabled or expired, no login can
// succeed, so findSecret returns the first secret that it finds.
func (s *Setup) findSecret(ctx context.Context, acct *account) (string, error) {
	var triedSecrets []string
	for _, path := range s.possibleSecretFiles() {
		// Skip a file with the password of another account, so that this password is never sent in a login.
		if path == "" || s.agent.needsForOtherAccount(path, acct) {
			continue
		}

		f := readSecret(path)
		if f.err != nil {
			if path == s.agent.password.path {
				continue // setUpPassword reports an unreadable file of the agent if that matters
			}
			return "", f.err
		}
		if f.text == "" || slices.Contains(triedSecrets, f.text) {
			continue
		}
		if !acct.robot.Usable() {
			return f.text, nil
		}

		works, err := tryLogin(ctx, s.want.url, s.want.caFile, acct.login, f.text)
		if err != nil || works {
			return f.text, err
		}
		triedSecrets = append(triedSecrets, f.text)
	}
	return "", nil
}

// possibleSecretFiles returns the password files that may have the secret of the site's account, in the order
// in which to try them. A path is empty if the agent has no password file.
func (s *Setup) possibleSecretFiles() []string {
	if s.want.passwordFile == s.agent.password.path {
		// An earlier run may have left the agent's file alone, and stored the secret in the other file.
		return []string{s.want.passwordFile, s.otherPasswordFile()}
	}
	return []string{s.want.passwordFile, s.agent.password.path}
}

// tryLogin reports whether Harbor's registry accepts a login. A refused login is not an error.
func tryLogin(ctx context.Context, url, caFile, username, secret string) (bool, error) {
	c, err := registry.New(registry.Config{
		Type:     registry.TypeHarbor,
		URL:      url,
		CAFile:   caFile,
		Username: username,
		Password: func() (string, error) { return secret, nil },
	})
	if err != nil {
		return false, err
	}
	defer c.CloseIdle()

	err = c.Ping(ctx)
	if errors.Is(err, registry.ErrUnauthorized) {
		return false, nil
	}
	return err == nil, err
}

// repairAccount brings an existing account up to date. It grants the missing rights, removes harmful rights,
// enables the account, and removes an expiry that is near. It also marks the account as shared if another site
// has created it.
func (s *Setup) repairAccount(ctx context.Context, acct *account, missing []harbor.Right, version string) (harbor.Change, error) {
	wasUsable := acct.robot.Usable()
	hasRepairs := s.planRepairs(acct, version)
	if !hasRepairs && len(missing) == 0 {
		return harbor.Unchanged, nil
	}
	if s.opts.DryRun {
		return harbor.Updated, nil
	}

	// UpdateRobot also enables the account, and removes an expiry that is near.
	acct.robot.Grant(missing)
	if err := s.harbor.UpdateRobot(ctx, acct.robot); err != nil {
		return harbor.Updated, err
	}
	if wasUsable {
		return harbor.Updated, nil
	}

	// The account can log in again, so test the secret that was only a guess.
	secret, err := s.findSecret(ctx, acct)
	acct.secret = secret
	return harbor.Updated, err
}

// planRepairs adds a note for each repair that an account needs apart from missing rights, and reports whether
// there is one. It changes the rights and the description in acct.robot, but sends nothing to Harbor.
func (s *Setup) planRepairs(acct *account, version string) (hasRepairs bool) {
	robot := acct.robot
	tense := "is now"
	if s.opts.DryRun {
		tense = "would be"
	}

	for _, right := range harborrights.RevokeHarmful(robot, version) {
		hasRepairs = true
		s.note("The right %s %s removed, since the account does not work with it in this version of Harbor.", right, tense)
	}

	if robot.Disable {
		hasRepairs = true
		s.note("The account was disabled, and %s enabled.", tense)
	}

	expiry := robot.Expiry().Format(time.DateOnly)
	if robot.ExpiresSoon() {
		hasRepairs = true
		s.note("The account's expiry was %s, and %s set to never.", expiry, tense)
	} else if !robot.Expiry().IsZero() {
		s.note("The account expires on %s. Before that day, extend it in Harbor.", expiry)
	}

	if s.agent.usesOtherSitesAccount(acct) {
		hasRepairs = true
		robot.Description = harborrights.AgentDescription // This description names no site as the owner.
		s.note("Another site has created the account. It %s marked as shared, so that no site deletes it or changes its password.", tense)
	}
	return hasRepairs
}

// setUpPassword stores the secret of an account in its password file, and sets s.want.passwordFile to that
// file. If no secret is known, it first gets a new one from Harbor, which creates the account with the given
// rights if it does not exist. It returns harbor.Created if the file gets new content.
func (s *Setup) setUpPassword(ctx context.Context, acct *account, rights []harbor.Right) (harbor.Change, error) {
	accountFile, err := s.passwordFile(acct)
	if err != nil {
		return "", err
	}
	s.want.passwordFile = accountFile.path
	needsNewSecret := acct.secret == ""
	change := createdIf(needsNewSecret || acct.secret != accountFile.text)

	if needsNewSecret && acct.exists() {
		if err := s.checkRenewal(acct); err != nil {
			return "", err
		}
	}
	if s.opts.DryRun {
		return change, nil
	}

	if needsNewSecret {
		if err := s.newSecret(ctx, acct, rights); err != nil {
			return "", err
		}
	}
	if acct.secret != accountFile.text {
		if err := s.writeSecret(accountFile.path, acct.secret); err != nil {
			return "", err
		}
	}

	// Until its restart, the running agent may read another file.
	if s.agent.password.path != accountFile.path {
		return change, s.refreshAgentPassword(acct)
	}
	return change, nil
}

// refreshAgentPassword writes the secret of acct to the file that the agent reads now, if that file has an old
// password of the same account.
func (s *Setup) refreshAgentPassword(acct *account) error {
	agentUsesAccount := s.agent.usesThisHarbor && s.agent.uses(acct)
	if !agentUsesAccount {
		return nil
	}
	file := s.agent.password
	if file.text == "" || file.text == acct.secret {
		return nil
	}

	err := s.writeSecret(file.path, acct.secret)
	if errors.Is(err, fs.ErrPermission) {
		return nil // The agent works again as soon as it has the new configuration.
	}
	return err
}

// checkRenewal returns an error if the secret of an existing account must not be renewed. A renewal locks out
// every agent that has the old secret.
func (s *Setup) checkRenewal(acct *account) error {
	if !s.agent.owns(acct.robot) {
		// The account's description does not name this site, so other agents may use it.
		return s.unknownPasswordError(acct)
	}

	agentFile := s.agent.password
	if agentFile.err != nil && s.agent.uses(acct) {
		return &advice.Error{
			What: fmt.Sprintf("the agent uses %s, and its password can't be read: %v", acct.login, agentFile.err),
			Hint: "Run the command as root, or choose another account with --robot.",
			Err:  agentFile.err,
		}
	}
	return nil
}

// passwordFile returns the file in which to store the secret of an account. It returns an error if that file
// can't be read, or contains another password that must not be overwritten.
func (s *Setup) passwordFile(acct *account) (secretFile, error) {
	usual := readSecret(s.want.passwordFile)
	other := readSecret(s.otherPasswordFile())
	file, ok := s.agent.choosePasswordFile(acct, usual, other)
	if file.err == nil && !ok {
		what := fmt.Sprintf("%s is not the password of %s", file.path, acct.login)
		if !acct.exists() {
			what = fmt.Sprintf("%s exists, but the account %s does not, so the file is for another one", file.path, acct.login)
		}
		return file, &advice.Error{
			What: what,
			Hint: "Choose another file with --registry-password-file, or remove this one if nothing needs it.",
		}
	}

	if file.path != usual.path && s.agent.logsInWith(usual.path) {
		s.note("The agent used the account %s. After its restart it no longer needs %s.", s.agent.username, usual.path)
	}
	return file, file.err
}

// newSecret gets a new secret from Harbor, and sets it in acct. It creates the account with the given rights
// if it does not exist, and otherwise renews its secret.
func (s *Setup) newSecret(ctx context.Context, acct *account, rights []harbor.Right) (err error) {
	// Harbor returns a secret only once, so first make sure that it can be stored.
	if err := checkSecretFile(s.want.passwordFile); err != nil {
		return err
	}

	if !acct.exists() {
		acct.login, acct.secret, err = s.harbor.CreateRobot(ctx, acct.name, s.agent.description(), rights)
	} else {
		acct.secret, err = s.harbor.RenewSecret(ctx, acct.robot)
	}
	return err
}

// wakeAgent updates the modification time of the password files, which the agent watches. The agent then
// retries a refused password at once, and reads its rights and the robots of pull accounts again.
func (s *Setup) wakeAgent(acct *account) {
	if s.opts.DryRun {
		return
	}

	files := []string{s.want.passwordFile}
	if s.agent.uses(acct) {
		files = append(files, s.agent.password.path)
	}
	for _, file := range files {
		// An error is ignored, because the agent also tries again by itself after some minutes.
		_ = os.Chtimes(file, time.Time{}, time.Now())
	}
}
