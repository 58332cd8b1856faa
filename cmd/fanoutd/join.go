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

// joiner holds the flags and the state of "fanoutd join".
type joiner struct {
	join.Enrollment

	token        string
	tokenFile    string
	caChecksums  []string // the values of --authority
	settingsFile string   // a file with further keys of the configuration
	ifMissing    bool     // a site that has already joined needs no token, but must match the flags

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
	n := &joiner{Enrollment: join.Enrollment{Dial: agent.Dial(), Lookup: os.LookupEnv}, stderr: stderr}
	cmd := &cobra.Command{
		Use:   "join ADDRESS... --group GROUP --site SITE --token TOKEN --authority CHECKSUM",
		Short: "Make this machine a site of a fabric, and run its agent",
		Long: `Get a certificate for a new site, write its configuration, and run its agent. "fanoutctl token create"
prints the whole command. The private key is made here and never leaves this machine. The command finds out
what the registry is, and which ports are free.

With --harbor-setup, it also does the work of "fanoutctl harbor setup --write" before the agent starts. That needs
the password of an administrator of Harbor, which is checked before the token is used, and is not stored.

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
		RunE:          n.run,
	}
	n.addFlags(cmd)
	return cmd
}

func (n *joiner) addFlags(cmd *cobra.Command) {
	site := &n.Site
	f := cmd.Flags()

	f.StringVar(&site.Group, "group", "", "path of the site's group (required)")
	f.StringVar(&site.Name, "site", "", "name of the site (required)")
	f.StringVar(&n.token, "token", "", "token for this site (required, or --token-file)")
	f.StringVar(&n.tokenFile, "token-file", "", "file with the token, or - for stdin")
	f.StringArrayVar(&n.caChecksums, "authority", nil, "checksum of the fabric's CA (required)")

	f.StringVar(&site.Dir, "dir", service.ConfigDir, "directory for the configuration, the certificate and the key")
	f.StringVar(&site.DataDir, "data-dir", service.DataDir, "directory for the catalog and for content")
	f.StringVar(&site.Host, "host", "", "name or IP address at which others reach this machine (default: the address from which it reaches them)")

	f.StringVar(&site.Registry.URL, "registry", "", "address of the site's registry, such as https://harbor.example.com, or embedded for the agent's own (default: embedded)")
	f.StringVar(&site.Registry.Type, "registry-type", "", "harbor, oci, embedded, or none for a witness (default: what the registry says)")
	f.StringVar(&site.Registry.Username, "registry-username", "", "account at the registry")
	f.StringVar(&site.Registry.PasswordFile, "registry-password-file", "", "file with the password of the account")
	f.StringVar(&site.Registry.CAFile, "registry-ca-file", "", "CA of the registry's certificate, if this machine does not trust it")
	n.harbor.AddFlags(f)
	f.StringSliceVar(&site.RegistryHosts, "registry-host", nil, "name or IP address under which the embedded registry serves this network; the token must have it")

	f.StringVar(&n.settingsFile, "settings", "", `file with further keys of the configuration, such as one of "fanoutctl harbor import-rules"`)
	f.BoolVar(&n.noStart, "no-start", false, "do not run the agent, but print how to start it")
	f.BoolVar(&n.service, "service", false, "run the agent as a service of systemd, instead of here")
	f.StringVar(&n.logLevel, "log-level", "info", "log level: debug, info, warn or error")
	f.BoolVar(&n.ifMissing, "if-missing", false, "succeed without a token if the site has joined already and matches the flags")
	f.StringVarP(&n.output, "output", "o", "text", "format of the result: text or json")

	cmd.MarkFlagsMutuallyExclusive("token", "token-file")
	for _, name := range []string{"group", "site"} {
		_ = cmd.MarkFlagRequired(name)
	}
}

// readFlags validates the flags, and adds the values from the file that --settings names.
func (n *joiner) readFlags(cmd *cobra.Command) error {
	if _, err := newLogger(io.Discard, n.logLevel); err != nil {
		return err
	}
	if n.output != "text" && n.output != "json" {
		return fmt.Errorf("--output %q is not valid: use text or json", n.output)
	}
	if n.output == "json" && n.runsInForeground() {
		return errors.New("--output json needs --service or --no-start, since the command does not end otherwise")
	}

	site := &n.Site
	if site.Host != "" && !config.ValidHost(site.Host) {
		return fmt.Errorf("--host %q is neither a host name nor an IP address; write it without a scheme and a port, such as gd-a.example.com", site.Host)
	}
	if n.settingsFile != "" {
		if err := site.ReadSettings(n.settingsFile); err != nil {
			return err
		}
	}
	if err := files.Abs(&site.Dir, &site.DataDir, &site.Registry.Data); err != nil {
		return err
	}

	n.harbor.Env = os.Getenv
	n.harbor.Ask = secretPrompter(cmd.InOrStdin())
	return n.harbor.Check(site.Registry, cmd.Flags().Changed)
}

// run joins the fabric unless the site has already joined, and sets up Harbor if that was requested. Then it
// runs the agent in this process, installs it as a service, or prints how to start it.
func (n *joiner) run(cmd *cobra.Command, addresses []string) error {
	if err := n.readFlags(cmd); err != nil {
		return err
	}

	s := &n.Site
	systemd := service.Find(s.Dir)
	if n.service && systemd == nil {
		return errors.New("--service needs systemd, root, and the usual --dir " + service.ConfigDir + "; run the command without it to run the agent here")
	}

	existingSite, err := existing.Read(s.Dir, n.Lookup)
	if err != nil {
		return err
	}
	if existingSite != nil {
		if err := n.checkExistingSite(existingSite, cmd.Flags().Changed); err != nil {
			return err
		}
	}
	if existingSite == nil || !n.ifMissing {
		if err := n.readInvitation(addresses, cmd.InOrStdin()); err != nil {
			return err
		}
	}
	file, err := n.enroll(cmd.Context(), systemd, existingSite)
	if err != nil {
		return err
	}

	doc := view.JoinedSite{
		SchemaVersion: view.SchemaVersion,
		Site:          s.Name,
		Group:         s.Group,
		Config:        file,
		Start:         "fanoutd --config " + phrase.ShellQuote(file),
		Existed:       existingSite != nil,
		Changed:       existingSite == nil,
	}
	if err := n.setUpHarbor(cmd.Context(), systemd, &doc); err != nil {
		return err
	}

	if n.runsInForeground() {
		if doc.Harbor != nil {
			fmt.Fprint(n.stderr, doc.Harbor.Summary())
		}
		n.warnOfForeground(systemd, file)
		return n.becomeAgent(cmd.Context(), file)
	}
	if n.service {
		if err := n.setUpService(cmd.Context(), systemd, &doc); err != nil {
			return err
		}
	}

	if n.output == "json" {
		return view.JSON(cmd.OutOrStdout(), doc, true)
	}
	_, err = io.WriteString(cmd.OutOrStdout(), doc.Text(view.Style{}))
	return err
}

// runsInForeground reports whether this process becomes the agent after it has joined.
func (n *joiner) runsInForeground() bool { return !n.service && !n.noStart }

// warnOfForeground warns that nothing keeps the agent running, and explains how to change that. systemd is nil
// if --service can't be used. file is the path of the configuration.
func (n *joiner) warnOfForeground(systemd *service.Systemd, file string) {
	fmt.Fprintln(n.stderr, "Warning: the agent runs in the foreground. It stops with its terminal, "+
		"and does not start by itself after a reboot.")
	if systemd == nil {
		fmt.Fprintln(n.stderr, "To keep it running, let a service manager run: fanoutd --config "+phrase.ShellQuote(file))
		return
	}

	fmt.Fprintln(n.stderr, "To make it a service, press Ctrl-C, and run the same command with --service.")
	for _, dir := range []string{n.Site.DataDir, n.Site.Registry.Data} {
		// systemd itself changes the owner of the default data directory.
		if dir != "" && dir != service.DataDir {
			fmt.Fprintln(n.stderr, "Then give the data to the user of the service: chown -R fanout: "+phrase.ShellQuote(dir))
		}
	}
	for _, path := range []string{n.Site.Registry.PasswordFile, n.Site.Registry.CAFile} {
		if path != "" && filepath.Dir(path) != service.ConfigDir {
			fmt.Fprintf(n.stderr, "The service may be unable to read %s: copy it to %s, and name the copy in %s.\n",
				path, service.ConfigDir, file)
		}
	}
}

// readInvitation parses the addresses, the token and the CA checksums that "fanoutctl token create" has
// printed.
func (n *joiner) readInvitation(addresses []string, stdin io.Reader) (err error) {
	hasToken := n.token != "" || n.tokenFile != ""
	if len(addresses) == 0 || !hasToken || len(n.caChecksums) == 0 {
		return errors.New("to join, a site needs an ADDRESS, --token or --token-file, and --authority; " +
			"'fanoutctl token create' prints them")
	}

	token := []byte(n.token)
	if n.tokenFile == "-" {
		token, err = files.Read("stdin", stdin, files.MaxBytes)
	} else if n.tokenFile != "" {
		token, err = files.ReadFile(n.tokenFile)
	}
	if err != nil {
		return fmt.Errorf("--token-file: %w", err)
	}

	n.Addresses = addresses
	return n.ParseFlags(textfile.Value(token), n.caChecksums)
}

// setUpService installs the service, and starts it if possible. It sets doc.Changed if it has changed
// anything, and sets doc.Start to the command that the user must still run, if there is one.
func (n *joiner) setUpService(ctx context.Context, systemd *service.Systemd, doc *view.JoinedSite) error {
	if doc.Existed && !systemd.HasUnit(ctx) {
		doc.Changed = true
	}
	if err := systemd.Install(ctx, n.Site.Dir, n.Site.DataDir, n.Site.Registry.Data); err != nil {
		return err
	}

	isRunning := doc.Existed && systemd.IsStarted(ctx)
	isAtHeadquarters := grouppath.Parent(n.Site.Group) == ""
	if !isRunning && isAtHeadquarters && !isStandby(doc.Config) {
		if err := systemd.EnableBackups(ctx); err != nil {
			fmt.Fprintf(n.stderr, "Warning: %v\n", err)
		}
	}

	command, canStart := systemd.StartCommand()
	switch {
	case isRunning:
		doc.Start = ""
	case n.noStart || !canStart:
		doc.Start = command
	default:
		doc.Start = ""
		doc.Changed = true
		return systemd.Start(ctx)
	}
	return nil
}

// enroll gets the certificate and writes the configuration, unless the site already has them. It returns the
// path of the configuration. site is nil if this machine has not joined yet.
func (n *joiner) enroll(ctx context.Context, systemd *service.Systemd, site *existing.Site) (_ string, err error) {
	// Print the reason for a retry only when it changes.
	lastReason := ""
	n.Waiting = func(why error) {
		if text := why.Error(); text != lastReason {
			lastReason = text
			fmt.Fprintf(n.stderr, "Trying again until it works: %s\n", text)
		}
	}
	n.Found = func(note string) { fmt.Fprintln(n.stderr, note) }

	isNew := site == nil
	if isNew {
		err = n.prepareNewSite(ctx, systemd)
	} else {
		n.installer, err = n.harbor.Resume(ctx, site.File, site.Config)
	}
	if err != nil {
		return "", err
	}

	file, err := n.Enroll(ctx)
	if err != nil {
		return "", err
	}

	if !isNew && !n.ifMissing {
		fmt.Fprintf(n.stderr, "This site joined before: %s is used, and not the token. To join again, remove that file first.\n", file)
	}
	if cfg, err := loadConfig(file, nil); err == nil && serving.DescribeClients(cfg) != "" {
		n.Found("Registry: " + serving.DescribeClients(cfg) + ". The settings of headquarters can require a login for pulls.")
	}
	return file, nil
}

// prepareNewSite checks the data directory and the registry before the token is used. With --service, it also
// copies the registry's password and CA files to a place where the service can read them.
func (n *joiner) prepareNewSite(ctx context.Context, systemd *service.Systemd) error {
	if err := agent.CheckData(n.Site.DataDir, n.Site.Name, false); err != nil {
		return err
	}

	n.Site.Registry.URL = n.harbor.Address(n.Site.Registry.URL)
	found, err := discover.Registry(ctx, &n.Site.Registry, "", filepath.Join(n.Site.Dir, join.ConfigFile))
	if err != nil {
		return err
	}
	if n.harbor.Wanted {
		n.installer, err = n.harbor.Connect(ctx, n.Site.Registry, found)
		if err != nil {
			return err
		}
	} else if text := found.String(); text != "" {
		n.Found(text)
	}

	if !n.service {
		return nil
	}
	loginFiles := service.LoginFiles(&n.Site.Registry.PasswordFile, &n.Site.Registry.CAFile)
	notes, err := systemd.Adopt(ctx, n.Site.Dir, loginFiles)
	for _, note := range notes {
		n.Found(note)
	}
	return err
}
