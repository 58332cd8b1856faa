package harborsetup

import (
	"context"
	"errors"
	"io/fs"
	"os"

	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/view"
)

const unchanged, removed = string(harbor.Unchanged), string(harbor.Removed)

// remove deletes the webhooks, the account and their secrets.
func (s *Setup) remove(ctx context.Context) error {
	projects, err := s.harbor.Projects(ctx)
	if err != nil {
		return err
	}
	w := &view.HarborWebhook{URL: s.want.hook, SecretChange: unchanged, Projects: []view.HarborProject{}}
	for _, p := range projects {
		change, err := s.harbor.RemoveWebhook(ctx, p, s.webhook(), s.opts.DryRun)
		if err != nil {
			return err
		}
		w.Projects = append(w.Projects, view.HarborProject{Project: p.Name, Change: string(change)})
	}
	if s.want.hook != "" {
		w.SecretFile = s.want.hookSecretFile
		if w.SecretChange, err = s.removeFile(w.SecretFile); err != nil {
			return err
		}
	}
	s.doc.Webhook = w
	return s.removeAccount(ctx)
}

// removeAccount deletes the site's account and its password. An account that other agents may use stays, unless
// the user has named it.
func (s *Setup) removeAccount(ctx context.Context) error {
	names, doc := s.agent.accountNames(s.opts.Robot, s.prefix), &s.doc.Account
	*doc = view.HarborAccount{Name: s.prefix + names[0], Change: unchanged, Rights: []view.HarborRight{},
		PasswordFile: s.want.passwordFile, PasswordChange: unchanged}
	for _, name := range names {
		switch x, err := s.readAccount(ctx, name); {
		case err != nil:
			return err
		case x.robot == nil:
		case s.opts.Robot != "" || s.agent.owns(x.robot):
			doc.Name, doc.Change, doc.Note = x.login, removed, ""
			if err := s.removePassword(ctx, x); err != nil || s.opts.DryRun {
				return err
			}
			return s.harbor.DeleteRobot(ctx, x.robot)
		case doc.Note == "":
			doc.Name = x.login
			doc.Note = "Other agents may use this account, so it stays. To delete it, add --robot " + name + "."
		}
	}
	return nil
}

// removePassword removes the file with the password of an account.
func (s *Setup) removePassword(ctx context.Context, x *account) error {
	if s.want.passwordFile == "" { // it was on another machine
		return nil
	}
	if !x.robot.Usable() { // no login can show which file has it
		return nil
	}
	secret, err := s.findSecret(ctx, x)
	if err != nil || secret == "" {
		return err
	}
	for _, path := range []string{s.want.passwordFile, s.otherPasswordFile()} {
		if f := readSecret(path); f.err == nil && f.text == secret {
			s.doc.Account.PasswordFile = path
			s.doc.Account.PasswordChange, err = s.removeFile(path)
			return err
		}
	}
	return nil
}

// removeFile removes a file if it exists.
func (s *Setup) removeFile(path string) (change string, err error) {
	if _, err = os.Lstat(path); errors.Is(err, fs.ErrNotExist) {
		return unchanged, nil
	}
	if err == nil && !s.opts.DryRun {
		err = os.Remove(path)
	}
	return removed, err
}
