package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/internal/app/install/discover"
	"github.com/fanout-io/fanout/internal/app/install/existing"
	"github.com/fanout-io/fanout/internal/app/install/harborsetup"
	"github.com/fanout-io/fanout/internal/app/install/service"
	"github.com/fanout-io/fanout/internal/app/install/upgradekey"
	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/join"
	"github.com/fanout-io/fanout/pkg/view"
)

// joiner holds the flags and the state of "fanoutd join". The embedded Enrollment gets the certificate and
// writes the configuration. Its field Site has the values of most flags.
//
// The command may be run again on a site that has joined. It then compares the flags with that site's
// configuration, and does only the remaining steps.
type joiner struct {
	join.Enrollment

	token        string
	tokenFile    string
	caChecksums  []string // the values of --authority
	settingsFile string   // a file with further keys of the configuration
	ifMissing    bool     // a site that has already joined needs no token, but must match the flags

	upgradeKeyFile string
	upgradeKey     upgradekey.Request // the keys in upgradeKeyFile

	noStart bool // print how to start the agent, but do not start it
	service bool // run the agent as a service of systemd

	logLevel string
	output   string // "text" or "json"
	stderr   io.Writer

	harbor    harborsetup.Request    // the flags for the setup of Harbor
	installer *harborsetup.Installer // nil unless Harbor is to be set up
}

// joinCommand returns the command that makes this machine a site of a fabric.
func joinCommand(stderr io.Writer) *cobra.Command {
	j := &joiner{Enrollment: join.Enrollment{Dial: agent.Dial(), Lookup: os.LookupEnv}, stderr: stderr}
	cmd := &cobra.Command{
		Use:   "join ADDRESS... --group GROUP --site SITE --token TOKEN --authority CHECKSUM",
		Short: "Make this machine a site of a fabric, and run its agent",
		Long: `Get a certificate for a new site, write its configuration, and run its agent. "fanoutctl token create"
prints the whole command. The private key is made here and never leaves this machine. The command finds out
what the registry is, and which ports are free.

With --harbor-setup, it also does the work of "fanoutctl harbor setup --write" before the agent starts. That needs
the password of an administrator of Harbor, which is checked before the token is used, and is not stored.

With --upgrade-key, the site accepts upgrades that this key has signed. A site that has joined before gets the
key, too, and keeps its other keys. See docs/upgrade.md#upgrade-through-the-tree.

Run the same command again to continue after an interruption. Existing files are never overwritten.

In a script, pass the token with --token-file, so that the list of processes does not show it, and add
--if-missing. A site that has joined before then needs no ADDRESS, token or checksum, and the command fails if
the site does not match the flags. With -o json, "changed" says whether the command did anything.`,
		Example: `  fanoutd join hq-a.example.com:7400 --group hq/guangdong --site gd-a \
    --token 3f9a01c2de5b7a886f2c4d1e0b9a7c35 --authority sha256:5d0c...
  fanoutd join hq-a.example.com:7400 --group hq/guangdong --site gd-a \
    --token 3f9a01c2de5b7a886f2c4d1e0b9a7c35 --authority sha256:5d0c... \
    --registry https://harbor.gd.example.com --harbor-setup --service`,
		Args:          cobra.ArbitraryArgs,
		SilenceUsage:  true,
		SilenceErrors: true,
		RunE:          j.run,
	}
	j.addFlags(cmd)
	return cmd
}

func (j *joiner) addFlags(cmd *cobra.Command) {
	site := &j.Site
	f := cmd.Flags()

	f.StringVar(&site.Group, "group", "", "path of the site's group (required)")
	f.StringVar(&site.Name, "site", "", "name of the site (required)")
	f.StringVar(&j.token, "token", "", "token for this site (required, or --token-file)")
	f.StringVar(&j.tokenFile, "token-file", "", "file with the token, or - for stdin")
	f.StringArrayVar(&j.caChecksums, "authority", nil, "checksum of the fabric's CA (required)")

	f.StringVar(&site.Dir, "dir", service.ConfigDir, "directory for the configuration, the certificate and the key")
	f.StringVar(&site.DataDir, "data-dir", service.DataDir, "directory for the catalog and for content")
	f.StringVar(&site.Host, "host", "", "name or IP address at which others reach this machine (default: the address from which it reaches them)")

	f.StringVar(&site.Registry.URL, "registry", "", "address of the site's registry, such as https://harbor.example.com, or embedded for the agent's own (default: embedded)")
	f.StringVar(&site.Registry.Type, "registry-type", "", "harbor, oci, embedded, or none for a witness (default: what the registry says)")
	f.StringVar(&site.Registry.Username, "registry-username", "", "account at the registry")
	f.StringVar(&site.Registry.PasswordFile, "registry-password-file", "", "file with the password of the account")
	f.StringVar(&site.Registry.CAFile, "registry-ca-file", "", "CA of the registry's certificate, if this machine does not trust it")
	j.harbor.AddFlags(f)
	f.StringSliceVar(&site.RegistryHosts, "registry-host", nil, "name or IP address under which the embedded registry serves this network; the token must have it")

	f.StringVar(&j.settingsFile, "settings", "", `file with further keys of the configuration, such as one of "fanoutctl harbor import-rules"`)
	f.StringVar(&j.upgradeKeyFile, "upgrade-key", "", upgradekey.FlagHelp)
	f.BoolVar(&j.noStart, "no-start", false, "do not run the agent, but print how to start it")
	f.BoolVar(&j.service, "service", false, "run the agent as a service of systemd, instead of here")
	f.StringVar(&j.logLevel, "log-level", "info", "log level: debug, info, warn or error")
	f.BoolVar(&j.ifMissing, "if-missing", false, "succeed without a token if the site has joined already and matches the flags")
	f.StringVarP(&j.output, "output", "o", "text", "format of the result: text or json")

	cmd.MarkFlagsMutuallyExclusive("token", "token-file")
	for _, name := range []string{"group", "site"} {
		_ = cmd.MarkFlagRequired(name)
	}
}

// readFlags validates the flags, and adds the values from the file that --settings names.
func (j *joiner) readFlags(cmd *cobra.Command) error {
	// The logger is created only to validate --log-level.
	if _, err := newLogger(io.Discard, j.logLevel); err != nil {
		return err
	}
	if j.output != "text" && j.output != "json" {
		return fmt.Errorf("--output %q is not valid: use text or json", j.output)
	}
	if j.output == "json" && j.runsInForeground() {
		return errors.New("--output json needs --service or --no-start, since the command does not end otherwise")
	}

	site := &j.Site
	if site.Host != "" && !config.ValidHost(site.Host) {
		return fmt.Errorf("--host %q is neither a host name nor an IP address; write it without a scheme and a port, such as gd-a.example.com", site.Host)
	}
	if j.settingsFile != "" {
		if err := site.ReadSettings(j.settingsFile); err != nil {
			return err
		}
	}
	if err := files.Abs(&site.Dir, &site.DataDir, &site.Registry.Data); err != nil {
		return err
	}

	j.harbor.Env = os.Getenv
	j.harbor.Ask = secretPrompter(cmd.InOrStdin())
	return j.harbor.Check(site.Registry, cmd.Flags().Changed)
}

// run joins the fabric unless the site has already joined, and sets up Harbor if that was requested. Then it
// runs the agent in this process, installs it as a service, or prints how to start it.
func (j *joiner) run(cmd *cobra.Command, addresses []string) error {
	if err := j.readFlags(cmd); err != nil {
		return err
	}
	if err := j.readUpgradeKey(); err != nil {
		return err
	}

	// systemd is nil if the agent can't be installed as a service.
	systemd := service.Find(j.Site.Dir)
	if j.service && systemd == nil {
		return errors.New("--service needs systemd, root, and the usual --dir " + service.ConfigDir + "; run the command without it to run the agent here")
	}

	existingSite, err := existing.Read(j.Site.Dir, j.Lookup)
	if err != nil {
		return err
	}
	hasJoined := existingSite != nil

	j.setMessageCallbacks()
	var configPath string
	if hasJoined {
		configPath, err = j.resumeSite(cmd, addresses, existingSite)
	} else {
		configPath, err = j.joinNewSite(cmd, addresses, systemd)
	}
	if err != nil {
		return err
	}
	j.describeRegistryClients(configPath)

	doc := view.JoinedSite{
		SchemaVersion: view.SchemaVersion,
		Site:          j.Site.Name,
		Group:         j.Site.Group,
		Config:        configPath,
		Start:         "fanoutd --config " + phrase.ShellQuote(configPath),
		Existed:       hasJoined,
		Changed:       !hasJoined,
	}
	if err := j.installUpgradeKey(&doc); err != nil {
		return err
	}
	if err := j.setUpHarbor(cmd.Context(), systemd, &doc); err != nil {
		return err
	}

	if j.runsInForeground() {
		if doc.Harbor != nil {
			fmt.Fprint(j.stderr, doc.Harbor.Summary())
		}
		j.warnOfForeground(systemd, configPath)
		return j.becomeAgent(cmd.Context(), configPath)
	}
	if j.service {
		if err := j.setUpService(cmd.Context(), systemd, &doc); err != nil {
			return err
		}
	}

	if j.output == "json" {
		return view.JSON(cmd.OutOrStdout(), doc, true /* indent */)
	}
	_, err = io.WriteString(cmd.OutOrStdout(), doc.Text(view.Style{}))
	return err
}

// readUpgradeKey reads the file of --upgrade-key, and checks that its keys can be installed. It changes nothing.
func (j *joiner) readUpgradeKey() (err error) {
	j.upgradeKey, err = upgradekey.Read(j.upgradeKeyFile)
	if err != nil {
		return err
	}
	return j.upgradeKey.Check()
}

// installUpgradeKey installs the keys of --upgrade-key, and records in doc whether that has changed anything.
func (j *joiner) installUpgradeKey(doc *view.JoinedSite) error {
	note, err := j.upgradeKey.Install()
	if err != nil {
		return fmt.Errorf("the site has joined, but this failed: %w", err)
	}
	if note != "" {
		j.Found(note)
		doc.Changed = true
	}
	return nil
}

// runsInForeground reports whether this process becomes the agent after it has joined.
func (j *joiner) runsInForeground() bool { return !j.service && !j.noStart }

// warnOfForeground warns that nothing keeps the agent running, and explains how to change that. systemd is nil
// if --service can't be used. file is the path of the configuration.
func (j *joiner) warnOfForeground(systemd *service.Systemd, file string) {
	fmt.Fprintln(j.stderr, "Warning: the agent runs in the foreground. It stops with its terminal, "+
		"and does not start by itself after a reboot.")
	if systemd == nil {
		fmt.Fprintln(j.stderr, "To keep it running, let a service manager run: fanoutd --config "+phrase.ShellQuote(file))
		return
	}

	fmt.Fprintln(j.stderr, "To make it a service, press Ctrl-C, and run the same command with --service.")
	for _, dir := range []string{j.Site.DataDir, j.Site.Registry.Data} {
		// The default data directory needs no advice, because systemd itself changes its owner.
		if dir != "" && dir != service.DataDir {
			fmt.Fprintln(j.stderr, "Then give the data to the user of the service: chown -R fanout: "+phrase.ShellQuote(dir))
		}
	}
	for _, path := range []string{j.Site.Registry.PasswordFile, j.Site.Registry.CAFile} {
		if path != "" && filepath.Dir(path) != service.ConfigDir {
			fmt.Fprintf(j.stderr, "The service may be unable to read %s: copy it to %s, and name the copy in %s.\n",
				path, service.ConfigDir, file)
		}
	}
}

// readInvitation parses the invitation that "fanoutctl token create" has printed: the addresses, the token and
// the CA checksums.
func (j *joiner) readInvitation(addresses []string, stdin io.Reader) (err error) {
	hasToken := j.token != "" || j.tokenFile != ""
	if len(addresses) == 0 || !hasToken || len(j.caChecksums) == 0 {
		return errors.New("to join, a site needs an ADDRESS, --token or --token-file, and --authority; " +
			"'fanoutctl token create' prints them")
	}

	token := []byte(j.token)
	if j.tokenFile == "-" {
		token, err = files.Read("stdin", stdin, files.MaxBytes)
	} else if j.tokenFile != "" {
		token, err = files.ReadFile(j.tokenFile)
	}
	if err != nil {
		return fmt.Errorf("--token-file: %w", err)
	}

	j.Addresses = addresses
	return j.ParseFlags(textfile.Value(token), j.caChecksums)
}

// setUpService installs the service, and starts it if possible. It sets doc.Changed if it has changed
// anything, and sets doc.Start to the command that the user must still run, if there is one.
func (j *joiner) setUpService(ctx context.Context, systemd *service.Systemd, doc *view.JoinedSite) error {
	if doc.Existed && !systemd.HasUnit(ctx) {
		doc.Changed = true // The site has joined before, but gets its service only now.
	}
	if err := systemd.Install(ctx, j.Site.Dir, j.Site.DataDir, j.Site.Registry.Data); err != nil {
		return err
	}

	if doc.Existed && systemd.IsStarted(ctx) {
		doc.Start = ""
		return nil
	}

	// Only the members of headquarters make backups, and a standby does not.
	isAtHeadquarters := grouppath.Parent(j.Site.Group) == ""
	if isAtHeadquarters && !isStandby(doc.Config) {
		if err := systemd.EnableBackups(ctx); err != nil {
			fmt.Fprintf(j.stderr, "Warning: %v\n", err)
		}
	}

	// canStart is false if systemd can't find the agent's program. command then installs the program first.
	command, canStart := systemd.StartCommand()
	if j.noStart || !canStart {
		doc.Start = command
		return nil
	}
	doc.Start = ""
	doc.Changed = true
	return systemd.Start(ctx)
}

// setMessageCallbacks sets the callbacks with which the Enrollment tells the user why it waits, and what it has
// found out.
func (j *joiner) setMessageCallbacks() {
	// Print the reason for a retry only when it changes.
	lastReason := ""
	j.Waiting = func(why error) {
		if text := why.Error(); text != lastReason {
			lastReason = text
			fmt.Fprintf(j.stderr, "Trying again until it works: %s\n", text)
		}
	}
	j.Found = func(note string) { fmt.Fprintln(j.stderr, note) }
}

// joinNewSite gets the certificate and writes the configuration of a machine that has not joined yet. It returns
// the path of the configuration.
func (j *joiner) joinNewSite(cmd *cobra.Command, addresses []string, systemd *service.Systemd) (string, error) {
	if err := j.readInvitation(addresses, cmd.InOrStdin()); err != nil {
		return "", err
	}
	if err := j.prepareNewSite(cmd.Context(), systemd); err != nil {
		return "", err
	}
	return j.Enroll(cmd.Context())
}

// resumeSite compares the flags with a site that has joined before, and connects to Harbor if its setup is
// unfinished. It returns the path of the configuration.
func (j *joiner) resumeSite(cmd *cobra.Command, addresses []string, site *existing.Site) (string, error) {
	if err := j.checkExistingSite(site, cmd.Flags().Changed); err != nil {
		return "", err
	}
	// The token is not used again, but only --if-missing allows the user to leave out the invitation.
	if !j.ifMissing {
		if err := j.readInvitation(addresses, cmd.InOrStdin()); err != nil {
			return "", err
		}
	}

	installer, err := j.harbor.Resume(cmd.Context(), site.File, site.Config)
	if err != nil {
		return "", err
	}
	j.installer = installer

	// Enroll keeps the existing files. It fails if they belong to another site or group.
	file, err := j.Enroll(cmd.Context())
	if err != nil {
		return "", err
	}
	if !j.ifMissing {
		fmt.Fprintf(j.stderr, "This site joined before: %s is used, and not the token. To join again, remove that file first.\n", file)
	}
	return file, nil
}

// describeRegistryClients prints who can reach the embedded registry, if the site has one.
func (j *joiner) describeRegistryClients(configPath string) {
	cfg, err := loadConfig(configPath, nil /* checkReadable */)
	if err != nil {
		return
	}
	if clients := serving.DescribeClients(cfg); clients != "" {
		j.Found("Registry: " + clients + ". The settings of headquarters can require a login for pulls.")
	}
}

// prepareNewSite checks the data directory and the registry before the token is used. With --service, it also
// copies the registry's password and CA files to a place where the service can read them.
func (j *joiner) prepareNewSite(ctx context.Context, systemd *service.Systemd) error {
	const foundsFabric = false
	if err := agent.CheckData(j.Site.DataDir, j.Site.Name, foundsFabric); err != nil {
		return err
	}

	j.Site.Registry.URL = j.harbor.Address(j.Site.Registry.URL)
	// Without a password, discover.Registry reads the password file.
	found, err := discover.Registry(ctx, &j.Site.Registry, "" /* password */, filepath.Join(j.Site.Dir, join.ConfigFile))
	if err != nil {
		return err
	}
	if j.harbor.Wanted {
		j.installer, err = j.harbor.Connect(ctx, j.Site.Registry, found)
		if err != nil {
			return err
		}
	} else if text := found.String(); text != "" {
		j.Found(text)
	}

	if !j.service {
		return nil
	}
	loginFiles := service.LoginFiles(&j.Site.Registry.PasswordFile, &j.Site.Registry.CAFile)
	notes, err := systemd.Adopt(ctx, j.Site.Dir, loginFiles)
	for _, note := range notes {
		j.Found(note)
	}
	return err
}
