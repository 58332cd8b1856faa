package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/internal/app/install/service"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/names/hosts"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

const (
	// agentStartTimeout is how long a new agent may take to answer after it was started.
	agentStartTimeout = 30 * time.Second

	// agentPollInterval is the time between two attempts to reach a new agent.
	agentPollInterval = agentStartTimeout / 100
)

// writeFirstSite writes all files of the site and prepares its service. text is the content of the
// configuration file, which is written last. So the configuration never names a missing file, and the command
// can be run again after an earlier step has failed.
func (a *app) writeFirstSite(ctx context.Context, s *firstSite, text []byte) error {
	if err := os.MkdirAll(s.Dir, 0o700); err != nil {
		return err
	}
	if err := s.writeCertificates(); err != nil {
		return err
	}
	if err := s.writePushLogin(); err != nil {
		return err
	}
	if err := s.writeSigningKeys(); err != nil {
		return err
	}
	if err := s.writeFirstRoles(); err != nil {
		return err
	}
	if err := a.writeRegistryPassword(s); err != nil {
		return err
	}

	// Change Harbor only if the configuration is valid. The setup adds settings, so check the result again.
	if err := s.checkConfig(text); err != nil {
		return err
	}
	finalText, err := a.setUpHarbor(ctx, s, text)
	if err != nil {
		return err
	}
	if err := s.checkConfig(finalText); err != nil {
		return err
	}
	for _, warning := range agent.Doubts(s.config) {
		a.addNote(s, "Warning: "+warning)
	}

	if s.systemd != nil {
		if err := a.installFirstService(ctx, s); err != nil {
			return err
		}
	}
	return atomicfile.Create(s.configFile(), finalText, 0o600)
}

// writeCertificates creates the CA, unless it exists, and the certificates of the site and of the administrator.
func (s *firstSite) writeCertificates() error {
	if err := identity.InitCA(s.Authority, s.TrustDomain); err != nil && !errors.Is(err, identity.ErrExists) {
		return err
	}

	names, ips := hosts.Split(s.RegistryHosts)
	siteOpts := identity.IssueOptions{OutDir: s.Dir, TTL: config.DefaultCertificate, DNS: names, IPs: ips}
	if err := identity.Issue(s.Authority, identity.ID{Group: s.Group, Site: s.Name}, siteOpts); err != nil {
		return err
	}

	adminOpts := identity.IssueOptions{OutDir: filepath.Dir(s.adminTLS().Cert), TTL: adminTTL}
	return identity.Issue(s.Authority, identity.ID{User: s.user}, adminOpts)
}

// writeSigningKeys creates the keys with which headquarters signs the records of the catalog.
func (s *firstSite) writeSigningKeys() error {
	if s.TrustKey == "" {
		return nil // In a pod, the keys come from a Kubernetes secret.
	}
	if _, err := os.Lstat(s.TrustKey); !errors.Is(err, fs.ErrNotExist) {
		return nil // Keep the keys that may exist already.
	}
	_, err := createKeys(filepath.Dir(s.TrustKey), defaultKeysTTL)
	return err
}

// writeFirstRoles writes the file that gives the user the role admin, and lets the roles limit passwords.
func (s *firstSite) writeFirstRoles() error {
	// The name is quoted, because YAML could read it as a number.
	roles := fmt.Sprintf("# Change it with: fanoutctl apply -f FILE\napiVersion: fanout/v1\nkind: Access\nmetadata: {name: default}\n"+
		"spec:\n  limitPasswords: true\n  bindings:\n  - {role: admin, users: [%q]}\n", s.user)
	return atomicfile.Replace(s.Access, []byte(roles), 0o600)
}

// writeRegistryPassword stores the agent's password for the site's registry, if the user has typed one. An
// earlier password is kept in another file.
func (a *app) writeRegistryPassword(s *firstSite) error {
	if s.registryPassword == "" {
		return nil
	}

	oldPasswordFile, err := atomicfile.Supersede(s.Registry.PasswordFile, []byte(s.registryPassword+"\n"))
	if err != nil {
		return err
	}
	if oldPasswordFile != "" {
		a.addNote(s, "The earlier content of "+s.Registry.PasswordFile+" is in "+oldPasswordFile+".")
	}
	return nil
}

// installFirstService prepares the agent's systemd service and its backups, but does not start the agent.
func (a *app) installFirstService(ctx context.Context, s *firstSite) error {
	if err := s.systemd.Install(ctx, s.Dir, s.DataDir, s.Registry.Data); err != nil {
		return &advice.Error{
			What: "preparing the service: " + err.Error(),
			Err:  err,
			Hint: "Correct that, and run the command again. Or run the agent without a service: add --no-service.",
		}
	}
	if err := s.systemd.EnableBackups(ctx); err != nil {
		a.addNote(s, "Warning: "+err.Error())
	}
	return nil
}

// writePushLogin creates the administrator's password for the embedded registry, and the htpasswd file with
// its hash. It creates nothing if no password is wanted, or if the htpasswd file exists already.
func (s *firstSite) writePushLogin() error {
	if s.pushPasswordFile == "" {
		return nil
	}
	if _, err := os.Lstat(s.Registry.Auth.Htpasswd); err == nil {
		// An earlier attempt may have written the password file. If not, clear its path, so that the command
		// does not point the user to a missing file.
		if config.Readable(s.pushPasswordFile) != nil {
			s.pushPasswordFile = ""
		}
		return nil
	}

	password := rand.Text()
	// The lowest cost is enough, because nobody can guess 128 random bits.
	hash, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
	if err != nil {
		return err
	}

	if err := atomicfile.Replace(s.pushPasswordFile, []byte(password+"\n"), 0o600); err != nil {
		return err
	}
	return atomicfile.Create(s.Registry.Auth.Htpasswd, fmt.Appendf(nil, "%s:%s\n", s.user, hash), 0o600)
}

// adminTLS returns the paths of the administrator's certificate, key and CA, and the trust domain.
func (s *firstSite) adminTLS() userconf.TLS {
	in := func(name string) string { return filepath.Join(s.Dir, "users", s.user, name) }
	return userconf.TLS{
		Cert:        in(identity.CertFile),
		Key:         in(identity.KeyFile),
		CA:          in(identity.CACertFile),
		TrustDomain: s.TrustDomain,
	}
}

// addContext adds a context for the new site to fanoutctl's configuration. The site works without a context,
// so a failure is only reported as a note.
func (a *app) addContext(s *firstSite) {
	name, err := a.addCurrentContext(s.Name, userconf.Context{Server: s.FabricAddress(), TLS: s.adminTLS()})
	switch {
	case err != nil:
		a.addNote(s, fmt.Sprintf("fanoutctl has no context for the new site: %v. On this machine, use it with --server unix:%s",
			err, phrase.ShellQuote(filepath.Join(s.DataDir, "fanoutd.sock"))))
	case name != s.Name:
		a.addNote(s, fmt.Sprintf("fanoutctl has another context %s already, so that of the new site is %s.", s.Name, name))
	}
}

// addCurrentContext adds the context c and makes it the current one. It returns the name of the context, which
// differs from preferredName if that name is taken.
func (a *app) addCurrentContext(preferredName string, c userconf.Context) (name string, err error) {
	err = a.changeConfig(func(conf *userconf.File) error {
		name = freeContextName(conf, preferredName, c.TLS.Cert)
		conf.Contexts[name] = c
		conf.Current = name
		return nil
	})
	if err != nil {
		return name, err
	}

	// Forget the members and the agents that were learned for this name and these addresses, since they may
	// belong to an earlier fabric.
	path := userconf.Path(a.env)
	userconf.MembersOf(path, name, c).Forget()
	for _, addr := range userconf.SplitServers(c.Server) {
		userconf.KnownIn(path).Forget(addr)
	}
	return name, nil
}

// freeContextName returns preferredName, or adds a suffix such as "-2" if that name is taken. A context that
// uses the certificate file cert is from an earlier attempt, so its name counts as free.
func freeContextName(conf *userconf.File, preferredName, cert string) string {
	name := preferredName
	for n := 2; ; n++ {
		if c, taken := conf.Contexts[name]; !taken || c.TLS.Cert == cert {
			return name
		}
		suffix := "-" + strconv.Itoa(n)
		// Shorten the name if the suffix would make it too long.
		length := min(len(preferredName), userconf.MaxName-len(suffix))
		name = preferredName[:length] + suffix
	}
}

// checkConfig validates the configuration text, and stores the parsed result in s.config. Unlike "fanoutd
// --check", it ignores environment variables, and accepts a missing password file of the registry.
func (s *firstSite) checkConfig(text []byte) error {
	readable := func(file string) error {
		err := config.Readable(file)
		// The password file may be created later. The agent notices when it appears.
		if file == s.Registry.PasswordFile && errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		return err
	}

	emptyEnv := func(string) (string, bool) { return "", false }
	cfg, err := config.Check(s.configFile(), text, emptyEnv, readable)
	if err == nil {
		err = agent.Check(cfg)
	}
	if err != nil {
		return &advice.Error{
			What: err.Error(),
			Hint: "There is no " + s.configFile() + " yet. Correct that, and run the command again.",
			Err:  err,
		}
	}

	s.config = cfg
	return nil
}

// startFirstSite starts the agent's systemd service, waits until the agent answers, and then leaves doc.Start
// empty. Without a service, with --no-start, or if the agent's program is missing, it starts nothing. doc.Start
// is then the command with which the user starts the agent.
func (a *app) startFirstSite(ctx context.Context, s *firstSite, doc *view.FirstSite) error {
	doc.Start = s.startCommand()
	if s.systemd == nil {
		return nil
	}

	// ready is false if systemd can't find the agent's program. command then installs the program first.
	command, ready := s.systemd.StartCommand()
	doc.Start = command
	if s.noStart || !ready {
		return nil
	}

	err := s.systemd.Start(ctx)
	if err == nil {
		err = a.awaitAgent(ctx, s)
	}
	if err != nil {
		return &advice.Error{
			What: "the site is set up, but its agent does not answer: " + err.Error(),
			Hint: "To see why, run: journalctl -u " + service.Name,
			Err:  err,
		}
	}

	doc.Start = ""
	doc.Service = s.systemd.State(ctx)
	return nil
}

// awaitAgent waits until the agent that a.flags selects answers. It returns an error if the service fails, or
// after agentStartTimeout.
func (a *app) awaitAgent(ctx context.Context, s *firstSite) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		began := time.Now()
		for {
			_, err := client.Call(ctx, c.Version, &adminv1.VersionRequest{})
			if !client.IsUnavailable(err) {
				return err // The agent has answered, or has failed in a way that waiting does not cure.
			}
			if time.Since(began) > agentStartTimeout {
				return err
			}

			if reason := s.systemd.Failure(ctx); reason != "" {
				return errors.New(reason)
			}
			if err := wait.For(ctx, agentPollInterval); err != nil {
				return err
			}
		}
	})
}
