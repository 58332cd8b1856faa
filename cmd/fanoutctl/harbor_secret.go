package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/advice"
	"github.com/fanout-io/fanout/internal/atomicfile"
	"github.com/fanout-io/fanout/internal/bounded"
	"github.com/fanout-io/fanout/internal/textfile"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// The agent goes on with its configuration until somebody changes that and restarts it. So what it uses stays: a file that
// the configuration names gets other content only if its password does not work any more, and an account gets a new secret
// only if no file has one that works.

// otherPasswordFile is for the robot account if the agent has the password of another one in the usual file.
const otherPasswordFile = "robot-password"

// agentLogin is how the agent logs in to its registry, as its configuration says.
type agentLogin struct {
	username string
	file     string // has the password; "": none
	password string
	hidden   error  // why the file can't be read
	prefix   string // of robot accounts in the Harbor that is set up
	here     bool   // its registry is the Harbor that is set up
}

func (s *harborSetup) readLogin(ctx context.Context) (err error) {
	if s.login.prefix, err = s.harbor.RobotPrefix(ctx); err != nil || s.config == nil {
		return err
	}
	r := s.config.Registry
	s.login.username, s.login.file = r.Username, r.PasswordFile
	if err := absolute(&s.login.file); err != nil {
		return err
	}
	at, err := harbor.CleanURL(r.URL)
	s.login.here = err == nil && at == s.harbor.URL()
	if s.login.file != "" {
		s.login.password, s.login.hidden = readSecret(s.login.file)
	}
	return nil
}

// is reports whether the agent uses an account.
func (l *agentLogin) is(x *robotAccount) bool {
	if x.robot != nil {
		return l.username == x.robot.Name
	}
	return l.username == l.prefix+x.name
}

// needs reports whether a file has the password of another account.
func (l *agentLogin) needs(file string, x *robotAccount) bool {
	return file == l.file && l.username != "" && !l.is(x)
}

// findSecret returns the secret of an account that exists, if a file has it. While the account can't log in, it returns the
// first that may be it.
func (s *harborSetup) findSecret(ctx context.Context, x *robotAccount) (string, error) {
	files := []string{s.secretFile, s.login.file}
	if s.secretFile == s.login.file {
		files = append(files, s.otherFile())
	}
	var tried []string
	for _, file := range files {
		if file == "" || s.login.needs(file, x) { // nobody else may see that
			continue
		}
		secret, err := readSecret(file)
		if err != nil && file == s.login.file { // see login.hidden
			continue
		}
		if err != nil {
			return "", err
		}
		if secret == "" || slices.Contains(tried, secret) {
			continue
		}
		if !x.robot.Usable() {
			return secret, nil
		}
		if works, err := s.logsIn(ctx, x.robot.Name, secret); err != nil || works {
			return secret, err
		}
		tried = append(tried, secret)
	}
	return "", nil
}

func (s *harborSetup) otherFile() string {
	return filepath.Join(filepath.Dir(s.secretFile), otherPasswordFile)
}

// chooseFile chooses the file for the secret of an account: another one if the agent needs the usual one as it is.
func (s *harborSetup) chooseFile(x *robotAccount) error {
	free := func(file string) (bool, error) {
		has, err := readSecret(file)
		old := s.login.here && s.login.is(x) && has == s.login.password // it does not work any more
		return has == "" || has == x.secret || old, err
	}
	ok, err := free(s.secretFile)
	if !ok && err == nil {
		other := s.otherFile()
		switch has, _ := readSecret(other); { // if it can't be read, free says so
		case s.secretFile == s.login.file && s.login.username != "":
			s.doc.Notes = append(s.doc.Notes, fmt.Sprintf("The agent used the account %s. After its restart it no longer needs %s.", s.login.username, s.login.file))
			s.secretFile = other
		case has != "" && has == x.secret: // since an earlier run
			s.secretFile = other
		}
		ok, err = free(s.secretFile)
	}
	if ok || err != nil {
		return err
	}
	what := fmt.Sprintf("%s exists, but the account %s does not, so the file is for another one", s.secretFile, s.login.prefix+x.name)
	if x.robot != nil {
		what = fmt.Sprintf("%s is not the password of %s", s.secretFile, x.robot.Name)
	}
	return &advice.Problem{What: what, Hint: "Choose another file with --registry-password-file, or remove this one if nothing needs it."}
}

// storeSecret writes the secret of an account to its file, and to that from which the agent reads it now. It reports whether
// the first one changed.
func (s *harborSetup) storeSecret(x *robotAccount) (changed bool, err error) {
	has, err := readSecret(s.secretFile)
	if err != nil {
		return false, err
	}
	if changed = has != x.secret; changed && !s.dryRun {
		if err := s.writeSecret(s.secretFile, x.secret); err != nil {
			return false, err
		}
	}
	l := &s.login
	if l.file != s.secretFile && l.here && l.is(x) && l.password != "" && l.password != x.secret && !s.dryRun {
		err = s.writeSecret(l.file, x.secret)
		if errors.Is(err, fs.ErrPermission) { // the configuration must name the new file, as the command says
			err = nil
		}
	}
	return changed, err
}

// setUpHookSecret returns the secret of the webhooks, and stores it. The agent refuses webhooks with another one than it has
// now, and so do others that Harbor reaches at the same address.
func (s *harborSetup) setUpHookSecret(ctx context.Context, projects []harbor.Project) (string, error) {
	w := s.doc.Webhook
	has, err := readSecret(w.SecretFile)
	if err != nil {
		return "", err
	}
	used, hidden := has, false
	if s.config != nil && s.config.Webhook.SecretFile != "" {
		text, err := readSecret(s.config.Webhook.SecretFile)
		if hidden = errors.Is(err, fs.ErrPermission); err != nil && !hidden {
			return "", err
		}
		used = cmp.Or(text, has)
	}
	if used == "" || hidden {
		there, err := s.harbor.WebhookSecret(ctx, projects, w.URL)
		if err != nil {
			return "", err
		}
		used = cmp.Or(there, used)
	}
	switch w.SecretChange = string(harbor.Unchanged); {
	case has == "":
		has, w.SecretChange = cmp.Or(used, rand.Text()), string(harbor.Created)
		if !s.dryRun {
			err = s.writeSecret(w.SecretFile, has)
		}
	case used != has:
		return "", &advice.Problem{What: fmt.Sprintf("%s is not the secret of the webhooks that the agent accepts", w.SecretFile),
			Hint: "Choose another directory with --secrets-dir, or remove this file if nothing needs it."}
	}
	return has, err
}

// readSecret returns the text of a file; "" if there is none.
func readSecret(file string) (string, error) {
	b, err := bounded.ReadFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return "", nil
	}
	return textfile.Value(b), err
}

// writeSecret writes a file that only the agent can read. Other content that it had stays beside it.
func (s *harborSetup) writeSecret(file, secret string) error {
	old, err := atomicfile.Supersede(file, []byte(secret+"\n"))
	if err == nil && old != "" {
		s.doc.Notes = append(s.doc.Notes, fmt.Sprintf("The earlier content of %s is in %s.", file, old))
	}
	return err
}
