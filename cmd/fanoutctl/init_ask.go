package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/fanout-io/fanout/internal/app/install/discover"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/config"
)

const (
	// registryPasswordFile has the password that the user typed, in the directory of the site.
	registryPasswordFile = "registry-password"
	// loginTries is how often the user may correct a login. Many directories lock an account after five failures.
	loginTries = 3
)

// unnamed matches what can't be in the name of a site.
var unnamed = regexp.MustCompile(`[^a-z0-9]+`)

// askFirstSite asks for what no flag says. With --site nothing is asked, as scripts expect it.
func (a *app) askFirstSite(ctx context.Context, s *firstSite, given func(flag string) bool) (err error) {
	if s.Name != "" {
		return nil
	}
	if !a.asks {
		return wrongUsage("--site is missing", "Name the site, as in: fanoutctl init --site hq-a. On a terminal you are asked.")
	}
	s.asked = true
	fmt.Fprintln(a.stderr, "Press Enter to accept the answer in brackets, Ctrl-C to leave everything as it is.")
	if s.Name, err = a.question(ctx, "Name of this site", siteNameOf(os.Hostname()), validName); err != nil {
		return err
	}
	if !given("group") {
		if s.Group, err = a.question(ctx, "Name of headquarters", s.Group, validName); err != nil {
			return err
		}
	}
	if s.Registry.URL == "" && !given("registry") && !given("registry-type") {
		s.Registry.URL, err = a.question(ctx, "Address of your registry here, or embedded if the agent is to run one", "embedded", validRegistry)
	}
	return err
}

// siteNameOf makes the name of a site from that of a machine.
func siteNameOf(host string, err error) string {
	host, _, _ = strings.Cut(strings.ToLower(host), ".")
	host = strings.Trim(unnamed.ReplaceAllString(host, "-"), "-")
	if err != nil || host == "localhost" || validName(host) != nil {
		return "hq-a"
	}
	return host
}

func validName(name string) error {
	if len(name) > 63 || strings.Contains(name, "/") || !grouppath.Valid(name) {
		return fmt.Errorf("%q is not a valid name: use at most 63 lower-case letters, digits, and . _ -", name)
	}
	return nil
}

func validRegistry(address string) error {
	_, host, found := strings.Cut(address, "://")
	if !found {
		host = address
	}
	host = strings.TrimRight(host, "/")
	if host == "" || strings.ContainsAny(host, "/?#@ ") {
		return fmt.Errorf("%q is not the address of a registry: write only its host, such as https://harbor.example.com", address)
	}
	return nil
}

// findRegistry finds out what the registry is, and asks on the terminal for what it needs.
func (a *app) findRegistry(ctx context.Context, s *firstSite) error {
	s.Registry.URL = s.harbor.Address(s.Registry.URL)
	r := &s.Registry
	given := s.Registry
	for try := 1; ; try++ {
		r.Type = given.Type // an answer may tell more
		f, err := discover.Registry(ctx, r, s.password, s.file())
		if err != nil {
			return err
		}
		noAccount := r.Type == registry.TypeHarbor && f.Login == discover.LoginMissing && r.Username == ""
		asks := s.asked && !s.print && try <= loginTries
		switch {
		case asks && f.Untrusted && r.CAFile == "":
			a.found(s, f.Text)
			if r.CAFile, err = a.question(ctx, "File with the certificate of that authority, or Enter to add it later", "", validFile); err != nil {
				return err
			}
			if r.CAFile != "" {
				continue
			}
			if s.harbor.Wanted {
				return s.connectHarbor(ctx, f)
			}
		case s.harbor.Wanted:
			return s.connectHarbor(ctx, f)
		case asks && given.PasswordFile == "" && (f.Login == discover.LoginMissing || f.Login == discover.LoginRefused):
			a.found(s, f.Text)
			if noAccount {
				if err := a.offerHarborSetup(ctx, s); err != nil {
					return err
				}
				if s.harbor.Wanted {
					return s.connectHarbor(ctx, f)
				}
				a.found(s, `Press Enter to let "fanoutctl harbor setup" create the agent's account afterwards. It needs none of a person.`)
			}
			answered, err := a.askLogin(ctx, s)
			if err != nil {
				return err
			}
			if answered {
				continue
			}
		default:
			a.found(s, f.String())
			return nil
		}
		a.found(s, f.Fix)
		return nil
	}
}

// askLogin asks for the login at the registry. It returns false if the user has none yet.
func (a *app) askLogin(ctx context.Context, s *firstSite) (bool, error) {
	r := &s.Registry
	user, err := a.question(ctx, "Account of the agent there, or Enter to add it later", r.Username, func(string) error { return nil })
	if err != nil || user == "" {
		return false, err
	}
	if s.password, err = a.questionSecret(ctx, "Its password, which is not shown"); err != nil || s.password == "" {
		return false, err
	}
	r.Username = user
	r.PasswordFile = filepath.Join(s.Dir, registryPasswordFile)
	return true, nil
}

func validFile(file string) error { return config.Readable(cmp.Or(file, os.DevNull)) }
