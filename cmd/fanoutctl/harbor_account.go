package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/advice"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/view"
)

// Each site has a robot account of its own. Harbor shows a secret only once, so the second agent with an account could
// get it only by renewing it, and the first one would be locked out. Earlier versions gave all agents the account
// commonRobot. A site keeps it as long as it has the password.

// commonRobot is also the account of agents whose site is not known, since there is no configuration.
const commonRobot = "fanout"

// manySeparators is what the name of a site may have, and that of a robot account not.
var manySeparators = regexp.MustCompile(`[._-]{2,}`)

// accountNames returns the names of accounts that can be the site's, best first and without Harbor's prefix.
func (s *harborSetup) accountNames() []string {
	if s.robot != "" {
		return []string{s.robot}
	}
	names := []string{commonRobot}
	if site := s.site(); site != "" {
		names = []string{commonRobot + "-" + manySeparators.ReplaceAllString(site, "-"), commonRobot}
	}
	if account, found := strings.CutPrefix(s.login.username, s.login.prefix); found && account != "" {
		names = []string{account, names[0]}
	}
	return slices.Compact(names)
}

// description returns that of the site's account. It says who uses the account.
func (s *harborSetup) description() string {
	return strings.TrimSuffix("agent of fanout at "+s.site(), " at ")
}

// owns reports whether no other agent uses an account.
func (s *harborSetup) owns(r *harbor.Robot) bool {
	return s.site() != "" && r.Description == s.description()
}

// robotAccount is the account of a site.
type robotAccount struct {
	name   string        // without Harbor's prefix
	robot  *harbor.Robot // nil: it must be created
	own    bool          // no other agent uses it, so it may get a new secret
	secret string        // the one that works, if a file has it
}

// findAccount finds the site's account.
func (s *harborSetup) findAccount(ctx context.Context) (*robotAccount, error) {
	var best, other *robotAccount
	free := ""
	for _, name := range s.accounts {
		robot, err := s.harbor.Robot(ctx, name)
		if err != nil {
			return nil, err
		}
		if robot == nil {
			free = cmp.Or(free, name)
			continue
		}
		x := &robotAccount{name: name, robot: robot, own: s.owns(robot)}
		if x.secret, err = s.findSecret(ctx, x); err != nil {
			return nil, err
		}
		switch {
		case x.secret != "" && robot.Usable():
			return x, nil
		case x.own || x.secret != "" && (s.robot != "" || s.login.is(x)): // it may work when the account is enabled
			best = cmp.Or(best, x)
		default:
			other = cmp.Or(other, x)
		}
	}
	switch {
	case best != nil:
		return best, nil
	case free != "":
		return &robotAccount{name: free}, nil
	}
	return nil, s.noPassword(other)
}

// noPassword is the error for an account that others may use, and whose password is not known here.
func (s *harborSetup) noPassword(x *robotAccount) error {
	return &advice.Problem{What: fmt.Sprintf("%s exists, and its password is not in %s", x.robot.Name, s.secretFile),
		Hint: "If another agent uses the account, copy the file with the password from there, or choose another name with --robot.\n" +
			"If none does, delete the account first: add --remove --robot " + x.name}
}

// setUpAccount creates or corrects the robot account, and stores its secret unless it is there.
func (s *harborSetup) setUpAccount(ctx context.Context) error {
	x, err := s.findAccount(ctx)
	if err != nil {
		return err
	}
	rights := s.rights()
	account := view.HarborAccount{Name: s.login.prefix + x.name, Change: string(harbor.Created)}
	missing := rights
	if x.robot != nil {
		account.Name, missing = x.robot.Name, x.robot.Lacks(rights)
		if account.Change, err = s.correctAccount(ctx, x, missing); err != nil {
			return err
		}
	}
	for _, r := range rights {
		change := harbor.Unchanged
		if slices.Contains(missing, r) {
			change = harbor.Created
		}
		account.Rights = append(account.Rights, view.HarborRight{Right: r.String(), Change: string(change), For: r.For})
	}
	if err := s.chooseFile(x); err != nil {
		return err
	}
	if account.PasswordChange, err = s.setUpSecret(ctx, x); err != nil {
		return err
	}
	if x.robot != nil {
		account.Name = x.robot.Name
	}
	account.PasswordFile = s.secretFile
	s.doc.Account = account
	s.wakeAgent(x)
	return nil
}

// setUpSecret gives an account a new secret if none is known, and stores it.
func (s *harborSetup) setUpSecret(ctx context.Context, x *robotAccount) (change string, err error) {
	known := x.secret != ""
	switch {
	case known:
	case x.robot != nil && !x.own:
		return "", s.noPassword(x)
	case x.robot != nil && s.login.hidden != nil && s.login.is(x):
		return "", &advice.Problem{What: fmt.Sprintf("the agent uses %s, and its password can't be read: %v", x.robot.Name, s.login.hidden),
			Hint: "Run the command as root, or choose another account with --robot.", Err: s.login.hidden}
	case s.dryRun:
		return string(harbor.Created), nil
	default:
		if err := s.checkWritable(s.secretFile); err != nil { // Harbor never shows the secret again
			return "", err
		}
		if x.robot == nil {
			x.robot = &harbor.Robot{}
			x.robot.Name, x.secret, err = s.harbor.CreateRobot(ctx, x.name, s.description(), s.rights())
		} else {
			x.secret, err = s.harbor.RenewSecret(ctx, x.robot)
		}
		if err != nil {
			return "", err
		}
	}
	stored, err := s.storeSecret(x)
	if known && !stored {
		return string(harbor.Unchanged), err
	}
	return string(harbor.Created), err
}

// logsIn reports whether an account may log in with a secret.
func (s *harborSetup) logsIn(ctx context.Context, account, secret string) (bool, error) {
	c, err := registry.New(registry.Config{Type: registry.TypeHarbor, URL: s.harbor.URL(), Username: account, CAFile: s.caFile,
		Password: func() (string, error) { return secret, nil }})
	if err != nil {
		return false, err
	}
	defer c.CloseIdle()
	if err = c.Ping(ctx); errors.Is(err, registry.ErrUnauthorized) {
		return false, nil
	}
	return err == nil, err
}

// removeAccount deletes the robot account, and its password if that is in the file. An account that other agents may use
// stays, unless --robot names it.
func (s *harborSetup) removeAccount(ctx context.Context) error {
	account := view.HarborAccount{Name: s.login.prefix + s.accounts[0], Change: string(harbor.Unchanged), Rights: []view.HarborRight{},
		PasswordFile: s.secretFile, PasswordChange: string(harbor.Unchanged)}
	for _, name := range s.accounts {
		robot, err := s.harbor.Robot(ctx, name)
		if err != nil {
			return err
		}
		if robot == nil {
			continue
		}
		if s.robot == "" && !s.owns(robot) {
			if account.Note == "" {
				account.Name, account.Note = robot.Name, "Other agents may use this account, so it stays. To delete it, add --robot "+name+"."
			}
			continue
		}
		account.Name, account.Change, account.Note = robot.Name, string(harbor.Removed), ""
		if err := s.removePassword(ctx, &robotAccount{name: name, robot: robot}, &account); err != nil {
			return err
		}
		if !s.dryRun {
			if err := s.harbor.DeleteRobot(ctx, robot); err != nil {
				return err
			}
		}
		break
	}
	s.doc.Account = account
	return nil
}

// removePassword removes the file with the password of an account.
func (s *harborSetup) removePassword(ctx context.Context, x *robotAccount, account *view.HarborAccount) error {
	if !x.robot.Usable() { // it is not certain which file has it
		return nil
	}
	secret, err := s.findSecret(ctx, x)
	if err != nil || secret == "" {
		return err
	}
	for _, file := range []string{s.secretFile, s.otherFile()} {
		if has, err := readSecret(file); err != nil || has != secret {
			continue
		}
		account.PasswordFile = file
		account.PasswordChange, err = s.removeFile(file)
		return err
	}
	return nil
}
