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
	// registryPasswordFile is the file, in the site's directory, that stores a registry password that the user
	// has typed.
	registryPasswordFile = "registry-password"

	// maxLoginAttempts is how many times the user is asked for the registry's login or CA file, in total. The
	// number is low because directory services, such as LDAP, often lock an account after five failures.
	maxLoginAttempts = 3
)

// nonNameCharacters matches the characters that siteNameOf replaces in a host name.
var nonNameCharacters = regexp.MustCompile(`[^a-z0-9]+`)

// askFirstSite asks for the site's name, the name of headquarters and the registry, unless flags have set
// them. With --site it asks nothing, because scripts rely on that.
func (a *app) askFirstSite(ctx context.Context, s *firstSite, isFlagSet func(flag string) bool) (err error) {
	if s.Name != "" {
		return nil
	}
	if !a.canAsk {
		return wrongUsage("--site is missing", "Name the site, as in: fanoutctl init --site hq-a. On a terminal you are asked.")
	}

	s.interactive = true
	fmt.Fprintln(a.stderr, "Press Enter to accept the answer in brackets, Ctrl-C to leave everything as it is.")
	s.Name, err = a.askQuestion(ctx, "Name of this site", siteNameOf(os.Hostname()), validateName)
	if err != nil {
		return err
	}
	if !isFlagSet("group") {
		s.Group, err = a.askQuestion(ctx, "Name of headquarters", s.Group, validateName)
		if err != nil {
			return err
		}
	}

	isRegistryGiven := s.Registry.URL != "" || isFlagSet("registry") || isFlagSet("registry-type")
	if !isRegistryGiven {
		s.Registry.URL, err = a.askQuestion(ctx,
			"Address of your registry here, or embedded if the agent is to run one", "embedded", validateRegistry)
	}
	return err
}

// siteNameOf derives a default name for the site from the results of os.Hostname. It returns "hq-a" if the
// host name is not usable.
func siteNameOf(host string, err error) string {
	host, _, _ = strings.Cut(strings.ToLower(host), ".")
	host = strings.Trim(nonNameCharacters.ReplaceAllString(host, "-"), "-")
	if err != nil || host == "localhost" || validateName(host) != nil {
		return "hq-a"
	}
	return host
}

// validateName returns an error unless name is valid for a site or for headquarters.
func validateName(name string) error {
	const maxLength = 63
	if len(name) > maxLength || strings.Contains(name, "/") || !grouppath.Valid(name) {
		return fmt.Errorf("%q is not a valid name: use at most 63 lower-case letters, digits, and . _ -", name)
	}
	return nil
}

// validateRegistry returns an error unless address is a host with an optional scheme and port.
func validateRegistry(address string) error {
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

// discoverRegistry probes the site's registry to detect its type and to test the login. In an interactive run,
// it asks for a missing CA file or login, and then probes again. If the user wants --harbor-setup, it also
// logs in to Harbor as the administrator.
func (a *app) discoverRegistry(ctx context.Context, s *firstSite) error {
	s.Registry.URL = s.harbor.Address(s.Registry.URL)
	// Probes and answers change these two fields, so note what the user has set at the start.
	givenType := s.Registry.Type
	isPasswordFileGiven := s.Registry.PasswordFile != ""

	for attempt := 1; ; attempt++ {
		// Detect the type again in each attempt, because the registry may reveal more once the CA or the login
		// is known.
		s.Registry.Type = givenType
		probe, err := discover.Registry(ctx, &s.Registry, s.registryPassword, s.configFile())
		if err != nil {
			return err
		}

		mayAsk := s.interactive && !s.printOnly && attempt <= maxLoginAttempts
		needsCA := probe.Untrusted && s.Registry.CAFile == ""
		hasLoginFailed := probe.Login == discover.LoginMissing || probe.Login == discover.LoginRefused
		needsLogin := hasLoginFailed && !isPasswordFileGiven

		var probeAgain bool
		switch {
		case mayAsk && needsCA:
			probeAgain, err = a.handleUntrustedRegistry(ctx, s, probe)
		case s.harbor.Wanted:
			// The setup of Harbor will create the agent's account, so no login is asked for.
			return s.connectHarbor(ctx, probe)
		case mayAsk && needsLogin:
			probeAgain, err = a.handleFailedLogin(ctx, s, probe)
		default:
			// There is nothing to ask, or asking is not allowed, so only report the result of the probe.
			a.addNote(s, probe.String())
			return nil
		}
		if err != nil || !probeAgain {
			return err
		}
	}
}

// handleUntrustedRegistry asks for the CA of a registry whose certificate this machine does not trust.
// probeAgain is true if the user has named a file.
func (a *app) handleUntrustedRegistry(ctx context.Context, s *firstSite, probe discover.Finding) (probeAgain bool, err error) {
	a.addNote(s, probe.Text)
	s.Registry.CAFile, err = a.askQuestion(ctx,
		"File with the certificate of that authority, or Enter to add it later",
		"" /* defaultAnswer */, validateOptionalFile)
	if err != nil {
		return false, err
	}
	if s.Registry.CAFile != "" {
		return true, nil
	}

	// The user has skipped the question.
	if s.harbor.Wanted {
		return false, s.connectHarbor(ctx, probe)
	}
	a.addNote(s, probe.Fix) // Fix explains what to add to the configuration later.
	return false, nil
}

// handleFailedLogin asks for the agent's login at the registry. If the agent has no account at a Harbor, it
// first offers to create one. probeAgain is true if the user has entered a login.
func (a *app) handleFailedLogin(ctx context.Context, s *firstSite, probe discover.Finding) (probeAgain bool, err error) {
	a.addNote(s, probe.Text)

	hasNoAccount := probe.Login == discover.LoginMissing && s.Registry.Username == ""
	if s.Registry.Type == registry.TypeHarbor && hasNoAccount {
		if err := a.offerHarborSetup(ctx, s); err != nil {
			return false, err
		}
		if s.harbor.Wanted { // The user has accepted the offer.
			return false, s.connectHarbor(ctx, probe)
		}
		a.addNote(s, `Press Enter to let "fanoutctl harbor setup" create the agent's account afterwards. It needs none of a person.`)
	}

	answered, err := a.askLogin(ctx, s)
	if err != nil {
		return false, err
	}
	if !answered {
		a.addNote(s, probe.Fix)
	}
	return answered, nil
}

// askLogin asks for the agent's account and password at the registry, and stores them in s. It returns false
// if the user leaves either one empty.
func (a *app) askLogin(ctx context.Context, s *firstSite) (answered bool, err error) {
	reg := &s.Registry
	user, err := a.askQuestion(ctx,
		"Account of the agent there, or Enter to add it later", reg.Username, acceptAnyAnswer)
	if err != nil || user == "" {
		return false, err
	}

	s.registryPassword, err = a.askSecret(ctx, "Its password, which is not shown")
	if err != nil || s.registryPassword == "" {
		return false, err
	}

	reg.Username = user
	reg.PasswordFile = filepath.Join(s.Dir, registryPasswordFile)
	return true, nil
}

// validateOptionalFile returns an error unless file is empty or names a readable file.
func validateOptionalFile(file string) error { return config.Readable(cmp.Or(file, os.DevNull)) }

// acceptAnyAnswer is the validation function for a question that has no invalid answers.
func acceptAnyAnswer(string) error { return nil }
