package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/userconf"
	"github.com/fanout-io/fanout/internal/app/install/existing"
	"github.com/fanout-io/fanout/internal/app/install/harborsetup"
	"github.com/fanout-io/fanout/internal/app/install/pod"
	"github.com/fanout-io/fanout/internal/app/install/service"
	"github.com/fanout-io/fanout/internal/app/install/upgradekey"
	"github.com/fanout-io/fanout/internal/auth/htpasswd"
	"github.com/fanout-io/fanout/internal/auth/validity"
	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
	"github.com/fanout-io/fanout/pkg/view"
)

// adminTTL is how long the certificate of the first administrator is valid.
const adminTTL = 90 * 24 * time.Hour

// firstSite holds the state of "fanoutctl init", which creates the first site of a fabric: the user's choices,
// the settings that the command has detected, and the results of its steps. createFirstSite runs the steps in
// order.
//
// In the files of "init", a setting is a value for the site's configuration, not a document for "fanoutctl
// apply".
type firstSite struct {
	// Site has the values from which the configuration is generated, such as Name, Dir and Registry.
	join.Site

	// user is the name of the first administrator.
	user string
	// registryPassword is the password for the site's registry, if the user has typed one. It is written to a file.
	registryPassword string
	// pushPasswordFile is the file with the password with which the user pushes to the embedded registry. It is
	// empty if no such password is created.
	pushPasswordFile string

	// upgradeKeyFile is the value of --upgrade-key, and upgradeKey has the keys in that file.
	upgradeKeyFile string
	upgradeKey     upgradekey.Request

	// printOnly is set by --print: the command prints the configuration and writes nothing.
	printOnly bool
	// interactive is set if the command asks the user for the missing settings.
	interactive bool
	// noService and noStart are set by --no-service and --no-start.
	noService bool
	noStart   bool
	// ifMissing is set by --if-missing: an existing site is not an error if it matches the flags.
	ifMissing bool

	// systemd manages the agent's service. It is nil if the agent does not run as a service.
	systemd *service.Systemd
	// notes collects, only with --print, the messages about what the command has detected. They become
	// comments in the printed configuration.
	notes []string
	// config is the parsed configuration. It is nil until checkConfig has succeeded.
	config *config.Config

	// harbor holds the flags and the answers for --harbor-setup.
	harbor harborsetup.Request
	// installer creates the agent's account and webhooks in Harbor. It is nil unless Harbor is to be set up.
	installer *harborsetup.Installer
	// harborResult describes the changes that installer has made.
	harborResult *view.HarborSetup
}

// configFile returns the path of the agent's configuration file.
func (s *firstSite) configFile() string { return filepath.Join(s.Dir, join.ConfigFile) }

// startCommand returns the shell command that runs the agent without a service.
func (s *firstSite) startCommand() string {
	return "fanoutd --config " + phrase.ShellQuote(s.configFile())
}

// initCommand returns the command "init", which creates the first site of a fabric.
func (a *app) initCommand() *cobra.Command {
	s := &firstSite{}
	var settingsFile string
	cmd := &cobra.Command{
		Use:   "init [--site SITE]",
		Short: "Create the first site of a new fabric",
		Long: `Create the first site of headquarters, and start its agent. On a terminal, without --site, the command asks
for the settings that you have not given as flags. It detects the kind of registry, the address of this
machine, and free ports.

It writes the configuration, a CA that issues the certificates of all sites, the keys for signed
records, and who may do what. You become the administrator: the command creates your certificate, and a
context of fanoutctl that uses it. As root under systemd it also sets up the service fanoutd, unless you
choose another --dir.

The embedded registry serves only this machine. With --registry-host it serves the network, over HTTPS:
anybody there can pull, and you get a password with which you push.

With --harbor-setup, it also does the work of "fanoutctl harbor setup --write" before the agent starts. That needs
the password of an administrator of Harbor, which is not stored. If it fails, run the same command again.

All other sites join with "fanoutctl token create". An existing configuration is never overwritten. Move
trust/root.key to a safe place; it is only needed to replace the signing key.

With --upgrade-key, the site accepts upgrades that this key has signed. With --if-missing, an existing site
gets the key, too, and keeps its other keys. See docs/upgrade.md#upgrade-through-the-tree.

In a script, add --if-missing. The command then also succeeds if the site exists and matches the flags, and
starts its service if needed. With -o json, "changed" says whether it did anything.

In a pod of the Helm chart, the chart's values describe the site: see docs/install/kubernetes.md.`,
		Example: `  fanoutctl init
  fanoutctl init --site hq-a --registry-host hq.example.com
  fanoutctl init --site hq-a --registry https://harbor.example.com --harbor-setup
  fanoutctl init --site hq-a --registry https://registry.example.com --registry-username fanout \
    --registry-password-file /etc/fanout/registry-password`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			// In a pod of the Helm chart, the chart's values replace most flags.
			if own := pod.Find(a.env); own != nil {
				return a.createFirstPod(cmd.Context(), s, own, cmd.Flags())
			}

			if settingsFile != "" {
				if err := s.ReadSettings(settingsFile); err != nil {
					return err
				}
			}
			s.harbor.Env = a.env
			if a.canAsk {
				s.harbor.Ask = a.askSecret
			}
			return a.createFirstSite(cmd.Context(), s, cmd.Flags().Changed)
		},
	}

	f := cmd.Flags()
	f.StringVar(&s.Name, "site", "", "name of the site (default: on a terminal, you are asked)")
	f.StringVar(&s.Group, "group", "hq", "name of headquarters")
	f.StringVar(&s.Dir, "dir", service.ConfigDir, "directory to write to")
	f.StringVar(&s.DataDir, "data-dir", service.DataDir, "directory for the catalog and for content")
	f.StringVar(&s.Host, "host", "", "name or IP address at which others reach this machine (default: the address of its default route, or its first)")
	// This flag hides the global --trust-domain.
	f.StringVar(&s.TrustDomain, "trust-domain", "fanout.internal", "name of the fabric in all certificates")
	f.StringVar(&s.user, "user", defaultUser(a.env), "your name, as administrator")
	addRegistryFlags(f, &s.Registry)
	s.harbor.AddFlags(f)
	f.StringSliceVar(&s.RegistryHosts, "registry-host", nil, registryHostHelp)
	f.StringVar(&settingsFile, "settings", "", `file with further keys of the configuration, such as one of "fanoutctl harbor import-rules"`)
	f.StringVar(&s.upgradeKeyFile, "upgrade-key", "", upgradekey.FlagHelp)
	f.BoolVar(&s.printOnly, "print", false, "write the configuration to standard output, and nothing else")
	f.BoolVar(&s.noStart, "no-start", false, "do not start the service")
	f.BoolVar(&s.noService, "no-service", false, "do not set up a service")
	f.BoolVar(&s.ifMissing, "if-missing", false, "succeed if the site exists already and matches the flags")
	cmd.MarkFlagsMutuallyExclusive("if-missing", "print")
	return cmd
}

// addRegistryFlags adds the flags of the site's registry.
func addRegistryFlags(f *pflag.FlagSet, r *config.Registry) {
	f.StringVar(&r.URL, "registry", "", "address of the site's registry, such as https://harbor.example.com, or embedded for the agent's own (default: embedded)")
	f.StringVar(&r.Type, "registry-type", "", "harbor, oci, embedded, or none for a witness (default: what the registry says)")
	f.StringVar(&r.Username, "registry-username", "", "account at the registry")
	f.StringVar(&r.PasswordFile, "registry-password-file", "", "file with the password of the account")
	f.StringVar(&r.CAFile, "registry-ca-file", "", "CA of the registry's certificate, if this machine does not trust it")
}

// defaultUser returns the login name of the current user, or "admin" if a certificate can't contain that name.
func defaultUser(env func(string) string) string {
	name := env("USER")
	if (identity.ID{User: name}).Validate() != nil {
		return "admin"
	}
	return name
}

// createFirstSite gathers the settings of the first site of a fabric, writes its files, and starts its agent.
// isFlagSet reports whether the user has set a flag.
func (a *app) createFirstSite(ctx context.Context, s *firstSite, isFlagSet func(flag string) bool) error {
	if err := s.readUpgradeKey(); err != nil {
		return err
	}
	if err := s.preparePaths(); err != nil {
		return err
	}
	if s.ifMissing {
		site, err := existing.Read(s.Dir, os.LookupEnv)
		if err != nil {
			return err
		}
		if site != nil {
			return a.resumeFirstSite(ctx, s, site, isFlagSet)
		}
	}

	if err := a.gatherSettings(ctx, s, isFlagSet); err != nil {
		return err
	}
	if err := a.copyFilesForService(ctx, s); err != nil {
		return err
	}
	s.planPushLogin()
	text, err := s.Config()
	if err != nil {
		return err
	}
	if s.printOnly {
		return a.printFirstSite(ctx, s, text)
	}

	// If the user has pressed Ctrl-C, stop before the site is written.
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}

	// The key comes first, because the same command can be repeated only until the site exists.
	keyWasAdded, err := a.installUpgradeKey(s)
	if err != nil {
		return err
	}
	if err := a.writeFirstSite(ctx, s, text); err != nil {
		return err
	}
	a.addContext(s)
	doc := s.describe()
	doc.UpgradeKeyAdded = keyWasAdded

	// Connect to the new agent through the flags, because addContext may have failed.
	a.flags.server = s.FabricAddress()
	a.flags.context = ""
	a.flags.tls = s.adminTLS()
	if err := a.startFirstSite(ctx, s, &doc); err != nil {
		return err
	}
	return a.print(doc)
}

// readUpgradeKey reads the file of --upgrade-key. Unless --print is set, it checks that the keys can be installed.
func (s *firstSite) readUpgradeKey() (err error) {
	s.upgradeKey, err = upgradekey.Read(s.upgradeKeyFile)
	if err != nil || s.printOnly {
		return err
	}
	return s.upgradeKey.Check()
}

// installUpgradeKey installs the keys of --upgrade-key, and reports whether that has changed anything.
func (a *app) installUpgradeKey(s *firstSite) (bool, error) {
	note, err := s.upgradeKey.Install()
	a.addNote(s, note)
	return note != "", err
}

// gatherSettings validates the flags, and fills in the settings of s that they leave open. It asks the user for some
// settings, and detects the kind of registry, the address of this machine and free ports.
func (a *app) gatherSettings(ctx context.Context, s *firstSite, isFlagSet func(flag string) bool) error {
	if err := a.checkInitFlags(s); err != nil {
		return err
	}
	if err := a.askFirstSite(ctx, s, isFlagSet); err != nil {
		return err
	}
	if err := s.checkNames(); err != nil {
		return err
	}

	// The directories may already contain a CA, or the data of another site.
	if err := a.adoptTrustDomain(s, isFlagSet("trust-domain")); err != nil {
		return err
	}
	if !s.printOnly {
		if err := agent.CheckData(s.DataDir, s.Name, true /* founds a new fabric */); err != nil {
			return err
		}
	}

	if err := s.harbor.Check(s.Registry, isFlagSet); err != nil {
		return err
	}
	if err := a.discoverRegistry(ctx, s); err != nil {
		return err
	}

	if s.Host == "" {
		s.Host = ownAddress()
	}
	notes, err := s.FindPorts()
	if err != nil {
		return err
	}
	for _, note := range notes {
		a.addNote(s, note)
	}
	return nil
}

// describe returns the document that "init" prints for a site that it has just written.
func (s *firstSite) describe() view.FirstSite {
	doc := view.FirstSite{
		SchemaVersion: view.SchemaVersion,
		Site:          s.Name,
		Group:         s.Group,
		Config:        s.configFile(),
		User:          s.user,
		Address:       s.Host,
		Registry:      s.RegistryAddress(),
		RegistryType:  s.Registry.Type,
		Changed:       true,
	}

	doc.Clients = serving.DescribeClients(s.config)
	doc.PasswordFile = s.pushPasswordFile
	doc.Harbor = s.harborResult
	doc.HarborCommand = harborsetup.NextCommand(s.configFile(), s.config.Registry)
	s.addNextSteps(&doc)
	return doc
}

// printFirstSite implements --print. It prints the notes as YAML comments, followed by the configuration text
// that the command would write.
func (a *app) printFirstSite(ctx context.Context, s *firstSite, text []byte) error {
	text, err := a.setUpHarbor(ctx, s, text)
	if err != nil {
		return err
	}

	for _, note := range s.notes {
		if _, err := fmt.Fprintln(a.stdout, "# "+screen.Clean(note)); err != nil {
			return err
		}
	}
	_, err = a.stdout.Write(text)
	return err
}

// planPushLogin chooses the files for a push password if the embedded registry serves the network and the
// settings don't define who may push. writePushLogin creates the files later.
func (s *firstSite) planPushLogin() {
	servesNetwork := len(s.RegistryHosts) > 0
	if servesNetwork && !s.Registry.Auth.Enabled() {
		s.Registry.Auth.Htpasswd = filepath.Join(s.Dir, htpasswd.FileName)
		s.pushPasswordFile = filepath.Join(filepath.Dir(s.adminTLS().Cert), "password")
	}
}

// checkInitFlags validates the flags that only later steps use, and fanoutctl's own configuration file. It
// runs first, so that a mistake in them is reported before anything is asked or written.
func (a *app) checkInitFlags(s *firstSite) error {
	const nameHint = "Use letters, digits, and . _ -"
	user := identity.ID{User: s.user}
	if err := user.Validate(); err != nil {
		return wrongUsage(fmt.Sprintf("--user %q can't be in a certificate", s.user), nameHint+", at most 63.")
	}
	if _, err := user.URI(s.TrustDomain); err != nil {
		return wrongUsage(fmt.Sprintf("--trust-domain %q can't be in a certificate", s.TrustDomain),
			nameHint+", such as example.com. Letters are lower-case.")
	}
	if s.Host != "" && !config.ValidHost(s.Host) {
		return wrongUsage(fmt.Sprintf("--host %q is neither a host name nor an IP address", s.Host), "Write it without a scheme and a port, such as hq-a.example.com.")
	}

	if s.printOnly {
		return nil // With --print, no context is added, so the file with the contexts does not matter.
	}
	if _, err := userconf.Load(userconf.Path(a.env)); err != nil {
		return &advice.Error{
			What: err.Error(),
			Hint: "The new site gets a context there. Fix the file, or move it away.",
			Err:  err,
		}
	}
	return nil
}

// checkNames validates the names of the site and of headquarters. Answers are validated when they are typed,
// but the names may also come from flags.
func (s *firstSite) checkNames() error {
	isBelowHeadquarters := grouppath.Parent(s.Group) != ""
	if isBelowHeadquarters {
		return wrongUsage("--group "+s.Group+" is not headquarters", `Use a name without a slash. Other groups join with "fanoutctl token create".`)
	}

	names := []struct{ flag, value string }{{"--site", s.Name}, {"--group", s.Group}}
	for _, name := range names {
		if err := validateName(name.value); err != nil {
			return wrongUsage(name.flag+": "+err.Error(), "" /* hint */)
		}
	}
	return nil
}

// adoptTrustDomain sets s.TrustDomain to the trust domain of the CA in s.Authority, if that CA exists already.
// The trust domain is the fabric's name in all certificates. isDomainGiven reports whether the user has set
// --trust-domain. In that case, a CA of a different domain is an error.
func (a *app) adoptTrustDomain(s *firstSite, isDomainGiven bool) error {
	authority, err := identity.LoadAuthority(s.Authority, "" /* trustDomain */)
	if err != nil {
		return nil // Either there is no CA, or issuing the first certificate will report the error.
	}

	// The CA's own certificate comes first, and its URI is spiffe://DOMAIN.
	domain := authority.Certificates()[0].URIs[0].Host
	if domain == s.TrustDomain {
		return nil
	}
	if isDomainGiven {
		return s.otherTrustDomainError(domain)
	}

	s.TrustDomain = domain
	a.addNote(s, "The authority in "+s.Authority+" is used. Its trust domain is "+domain+".")
	return nil
}

// otherTrustDomainError returns the error for an existing CA whose trust domain differs from --trust-domain.
func (s *firstSite) otherTrustDomainError(domain string) error {
	removeCommand := "rm -r"
	paths := []string{s.Authority, filepath.Join(s.Dir, identity.CACertFile), filepath.Join(s.Dir, "users")}
	for _, name := range paths {
		if _, err := os.Lstat(name); err == nil {
			removeCommand += " " + phrase.ShellQuote(name)
		}
	}
	return &advice.Error{
		What: fmt.Sprintf("the authority in %s is of trust domain %s, not %s", s.Authority, domain, s.TrustDomain),
		Hint: "To use it, leave out --trust-domain. If no other site has a certificate from it, you can remove it: " + removeCommand,
	}
}

// copyFilesForService makes sure that the agent's service can read the registry's password file and CA file. If
// necessary, it copies them into the site's directory, and updates their paths in s.
func (a *app) copyFilesForService(ctx context.Context, s *firstSite) error {
	if s.systemd == nil {
		return nil
	}
	notes, err := s.systemd.Adopt(ctx, s.Dir, service.LoginFiles(&s.Registry.PasswordFile, &s.Registry.CAFile))
	for _, note := range notes {
		a.addNote(s, note)
	}
	return err
}

// addNote reports something that the command has detected or done. It prints the note on stderr, or with
// --print collects it for printFirstSite. It ignores an empty note.
func (a *app) addNote(s *firstSite, note string) {
	switch {
	case note == "":
	case s.printOnly:
		s.notes = append(s.notes, note)
	default:
		fmt.Fprintln(a.stderr, screen.Clean(note))
	}
}

// preparePaths sets the paths of the site's files and the lifetime of certificates. Unless --print is set, it
// also finds out whether systemd will run the agent, and checks that s.Dir can take the site.
func (s *firstSite) preparePaths() error {
	if err := files.Abs(&s.Dir, &s.DataDir, &s.Registry.Data); err != nil {
		return err
	}

	s.Authority = filepath.Join(s.Dir, "ca")
	s.Trust = filepath.Join("trust", rootPublicFile) // This path is relative to s.Dir.
	s.TrustKey = filepath.Join(s.Dir, "trust", signingKeyFile)
	s.Access = filepath.Join(s.Dir, "access.yaml") // This file has the first roles.
	// This is the lifetime of the certificates that the CA issues to sites.
	s.Lifetime = validity.NewFabricLifetime
	if s.printOnly {
		return nil
	}

	if !s.noService {
		s.systemd = service.Find(s.Dir)
	}
	return s.checkDir()
}

// checkDir returns an error unless s.Dir has no configuration yet, and is writable. With --if-missing, it also
// accepts a directory that has a configuration.
func (s *firstSite) checkDir() error {
	_, err := os.Lstat(s.configFile())
	switch {
	case errors.Is(err, fs.ErrNotExist):
		if err := checkWritable(s.Dir); err != nil {
			return &advice.Error{
				What: err.Error(),
				Hint: "Run the command as root, or choose another directory with --dir.",
				Err:  err,
			}
		}
		return nil
	case err == nil && s.ifMissing:
		return nil
	default:
		// The configuration exists, or can't be examined, so refuse to overwrite it.
		return &advice.Error{What: s.configFile() + " exists; it is not overwritten", Hint: s.existingSiteHint(), Err: err}
	}
}

// existingSiteHint returns the advice for a user who has run "init" in the directory of an existing site.
func (s *firstSite) existingSiteHint() string {
	startCommand := s.startCommand()
	if s.systemd != nil {
		startCommand, _ = s.systemd.StartCommand()
	}
	hint := "To start its agent, run: " + startCommand + "\nFor another site, choose another directory with --dir." +
		"\nIn a script that may run twice, add --if-missing."

	// The error is ignored: an invalid configuration just gets no further hint.
	if site, _ := existing.Read(s.Dir, os.LookupEnv); site != nil {
		hint = strings.TrimSpace(hint + "\n" + site.RegistryHint(s.Registry))
	}
	return hint
}

// checkWritable returns an error if files can't be created in dir, which need not exist yet. It leaves nothing
// behind.
func checkWritable(dir string) error {
	// Find the nearest directory that exists.
	for {
		_, err := os.Stat(dir)
		isTop := filepath.Dir(dir) == dir
		if !errors.Is(err, fs.ErrNotExist) || isTop {
			break
		}
		dir = filepath.Dir(dir)
	}

	trial, err := os.MkdirTemp(dir, ".fanout-")
	if err != nil {
		return err
	}
	return os.Remove(trial)
}
