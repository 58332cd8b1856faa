package harborsetup

import (
	"context"
	"errors"
	"io/fs"
	"os"

	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/view"
)

// These are values of harbor.Change, as the strings that the report uses.
const (
	unchanged = string(harbor.Unchanged)
	removed   = string(harbor.Removed)
)

// remove undoes the setup: it deletes the agent's robot account, the webhooks and their secrets. The account
// is deleted first, because it has the right to push, and because a running agent would use the account to
// restore the webhooks. If a later step fails, remove returns both the report and the error.
func (s *Setup) remove(ctx context.Context) (*view.HarborSetup, error) {
	s.report.Webhook = &view.HarborWebhook{URL: s.want.hookURL, SecretChange: unchanged, Projects: []view.HarborProject{}}
	if err := s.removeAccount(ctx); err != nil {
		return nil, err
	}

	webhooksErr := s.removeWebhooks(ctx)
	secretErr := s.removeHookSecret()
	if ctx.Err() == nil {
		s.noteRemainingRobots(ctx)
	}
	return s.result(), errors.Join(webhooksErr, secretErr)
}

// removeAccount deletes the site's account. It tries the names that the account can have, and deletes the
// first robot that the user has named with --robot, or whose description names this site. Any other robot
// stays, since other agents may use it. Finding no account is not an error.
func (s *Setup) removeAccount(ctx context.Context) error {
	names := s.agent.accountNames(s.opts.Robot, s.robotPrefix)
	s.report.Account = view.HarborAccount{
		Name:           s.robotPrefix + names[0],
		Change:         unchanged,
		Rights:         []view.HarborRight{},
		PasswordFile:   s.want.passwordFile,
		PasswordChange: unchanged,
	}

	isNamedByUser := s.opts.Robot != ""
	hasReportedRobot := false
	for _, name := range names {
		acct, err := s.readAccount(ctx, name)
		if err != nil {
			return err
		}
		if acct.robot == nil {
			continue // Harbor has no robot of this name
		}

		if isNamedByUser || s.agent.owns(acct.robot) {
			return s.deleteAccount(ctx, acct)
		}

		// The robot stays. The report has room for one account, so it names only the first such robot.
		if !hasReportedRobot {
			s.report.Account.Name = acct.login
			s.report.Account.Note = "Other agents may use this account, so it stays. To delete it, add --robot " + name + "."
			hasReportedRobot = true
		}
	}
	return nil
}

// deleteAccount deletes an account and the file with its password. If the file can't be removed, that only
// results in a note, since the password no longer works.
func (s *Setup) deleteAccount(ctx context.Context, acct *account) error {
	// Only a login shows which file has the password, so look for the file while the account still exists.
	// A failed search does not prevent the deletion.
	file, searchErr := s.findPasswordFile(ctx, acct)

	if !s.opts.DryRun {
		if err := s.harbor.DeleteRobot(ctx, acct.robot); err != nil {
			return err
		}
	}
	report := &s.report.Account
	report.Name = acct.login
	report.Change = removed
	report.Note = "" // it may be about an earlier robot that stays

	if searchErr != nil {
		s.notePasswordFileStays(searchErr)
	} else if file != "" {
		s.removePasswordFile(file)
	}
	return nil
}

// removePasswordFile removes the file with the password of a deleted account, and adds the result to the report.
func (s *Setup) removePasswordFile(file string) {
	change, err := s.removeFile(file)
	if err != nil {
		s.notePasswordFileStays(err)
	}
	s.report.Account.PasswordFile = file
	s.report.Account.PasswordChange = change
}

func (s *Setup) notePasswordFileStays(cause error) {
	s.note("Warning: the file with the account's password stays, so remove it yourself: %s", view.Clean(cause.Error()))
}

// findPasswordFile returns the file with the password of an account, or "" if none is known. It finds the
// password by trying to log in.
func (s *Setup) findPasswordFile(ctx context.Context, acct *account) (string, error) {
	// The path is empty if --site names another site. That site's password file is not on this machine.
	if s.want.passwordFile == "" {
		return "", nil
	}
	// A disabled or expired account can't log in, so there is no way to find out which file has its password.
	if !acct.robot.Usable() {
		return "", nil
	}

	secret, err := s.findSecret(ctx, acct)
	if err != nil || secret == "" {
		return "", err
	}

	// A setup stores the password in the usual file, or in a second one if the usual file has another password.
	for _, path := range []string{s.want.passwordFile, s.otherPasswordFile()} {
		if f := readSecret(path); f.err == nil && f.text == secret {
			return path, nil
		}
	}
	return "", nil
}

// removeHookSecret removes the file with the secret of the webhooks, if the site has webhooks.
func (s *Setup) removeHookSecret() (err error) {
	if s.want.hookURL == "" {
		return nil
	}
	w := s.report.Webhook
	w.SecretFile = s.want.hookSecretFile
	w.SecretChange, err = s.removeFile(w.SecretFile)
	return err
}

// removeFile removes a file unless this is a dry run. It returns removed, or unchanged if the file does not
// exist.
func (s *Setup) removeFile(path string) (change string, err error) {
	_, err = os.Lstat(path)
	if errors.Is(err, fs.ErrNotExist) {
		return unchanged, nil
	}
	if err != nil {
		return unchanged, err
	}

	if !s.opts.DryRun {
		if err := os.Remove(path); err != nil {
			return unchanged, err
		}
	}
	return removed, nil
}
