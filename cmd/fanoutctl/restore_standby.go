package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/app/install/backup"
	"github.com/fanout-io/fanout/internal/app/install/discover"
	"github.com/fanout-io/fanout/internal/app/install/existing"
	"github.com/fanout-io/fanout/internal/app/install/service"
	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/domain/serving"
	"github.com/fanout-io/fanout/internal/files"
	"github.com/fanout-io/fanout/internal/files/atomicfile"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/identity"
	"github.com/fanout-io/fanout/pkg/join"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// This file implements "restore --from-standby", which turns a standby into headquarters. A standby is a site
// at another place that keeps a copy of the catalog and of the keys of headquarters. There are three steps:
//
//  1. leaveStandby saves the catalog, and replaces the configuration of the running agent.
//  2. The agent restarts by itself as the only member of headquarters, and awaitRestart waits for that.
//  3. finishRestore lets the groups follow it, as after a restore from a backup.

const (
	// restartTimeout is how long the agent of a standby may take to stop, and to start again as headquarters.
	restartTimeout = time.Minute
	// restartPollInterval is the time between two checks whether the agent has restarted.
	restartPollInterval = time.Second / 4
)

// standbySite is a standby that becomes the first site of a new headquarters.
type standbySite struct {
	// firstSite is the state of "fanoutctl init", whose steps for setting up a registry are reused here. Its field
	// config is the parsed configuration: first that of the standby, and after leaveStandby that of headquarters.
	firstSite
	// configFile is the path of the standby's configuration, and configText is the content that it had when the
	// command started.
	configFile string
	configText []byte
}

// addFromStandbyFlags adds --from-standby and the flags that depend on it to the "restore" command. It wraps
// the command's Args and RunE, so these must be set already.
func (a *app) addFromStandbyFlags(cmd *cobra.Command, finishOptions *finishFlags) {
	standby := &standbySite{}
	standbyFlags := pflag.NewFlagSet("", pflag.ContinueOnError)
	standbyFlags.StringVar(&standby.configFile, "config", filepath.Join(service.ConfigDir, join.ConfigFile),
		"configuration file of the standby")
	standbyFlags.StringSliceVar(&standby.RegistryHosts, "registry-host", nil, registryHostHelp)
	addRegistryFlags(standbyFlags, &standby.Registry)
	cmd.Flags().AddFlagSet(standbyFlags)

	fromStandby := cmd.Flags().Bool("from-standby", false, "make the standby on this machine headquarters, and finish")
	for _, other := range []string{"finish", "fresh", "dry-run", "dir", "no-service"} {
		cmd.MarkFlagsMutuallyExclusive("from-standby", other)
	}

	cmd.Long += `

With --from-standby, the standby on this machine becomes headquarters, and no FILE is needed. The flags for
its registry are those of "fanoutctl init". See docs/operate/backup.md#a-standby-for-headquarters.`

	checkArgs := cmd.Args
	run := cmd.RunE
	cmd.Args = func(cmd *cobra.Command, given []string) error {
		if *fromStandby {
			return noArgs(cmd, given)
		}
		return cmp.Or(rejectStandbyFlags(standbyFlags), checkArgs(cmd, given))
	}

	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *fromStandby {
			return a.restoreFromStandby(cmd.Context(), standby, finishOptions)
		}
		return run(cmd, args)
	}
}

// rejectStandbyFlags returns an error if the user has set one of the flags that need --from-standby.
func rejectStandbyFlags(flags *pflag.FlagSet) (err error) {
	flags.VisitAll(func(f *pflag.Flag) {
		if f.Changed {
			err = errors.New("--" + f.Name + " needs --from-standby")
		}
	})
	return err
}

// restoreFromStandby turns the standby on this machine into headquarters: it replaces the configuration, waits
// for the agent to restart, and finishes the restore. If it is interrupted, it can be run again.
func (a *app) restoreFromStandby(ctx context.Context, standby *standbySite, finishOptions *finishFlags) error {
	const whereToRunHint = "Run the command on the machine of the standby, as root or as the agent's user. --config names the agent's file."
	if err := standby.readConfig(defaultUser(a.env)); err != nil {
		return &advice.Error{What: err.Error(), Hint: whereToRunHint, Err: err}
	}

	socket := "unix:" + standby.config.Fabric.Socket
	namesOtherServer := a.flags.server != "" && a.flags.server != socket
	if a.flags.context != "" || namesOtherServer {
		return wrongUsage("--from-standby uses only the agent on this machine", "Leave out --server and --context.")
	}
	a.flags.server = socket

	if !finishOptions.yes && !a.canAsk {
		return wrongUsage("confirmation is required, but this is not a terminal", "To finish without confirmation, use --yes.")
	}

	switch {
	case standby.config.Raft.Standby:
		// This is the usual case: the site is still a standby.
		leave := func(ctx context.Context, c *client.Client) error { return a.leaveStandby(ctx, c, standby) }
		if err := a.withClient(ctx, leave); err != nil {
			return err
		}
	case backup.WasStandby(standby.config):
		// An earlier run has replaced the configuration already.
		if err := standby.checkFlagsMatchConfig(); err != nil {
			return err
		}
	default:
		return &advice.Error{What: standby.Name + " is no standby", Hint: whereToRunHint}
	}

	if err := a.awaitRestart(ctx, standby); err != nil {
		return err
	}
	// The standby may have renewed its certificate just before it stopped. A renewed certificate may lack the
	// hosts of the registry, so add them again.
	if err := standby.addHostsToCertificate(); err != nil {
		return err
	}

	finish := func(ctx context.Context, c *client.Client) error { return a.finishRestore(ctx, c, finishOptions) }
	if err := a.withClient(ctx, finish); err != nil {
		return err
	}

	if standby.systemd != nil && standby.systemd.HasUnit(ctx) {
		if err := standby.systemd.EnableBackups(ctx); err != nil {
			fmt.Fprintln(a.stderr, "Warning: "+err.Error())
		}
	}
	for _, line := range standby.adviceForPipelines() {
		fmt.Fprintln(a.stderr, screen.Clean(line))
	}
	return nil
}

// checkFlagsMatchConfig returns an error if the flags for the registry disagree with the configuration that an
// earlier run has written.
func (s *standbySite) checkFlagsMatchConfig() error {
	site := existing.Site{File: s.configFile, Config: s.config}
	if len(s.RegistryHosts) > 0 && serving.CertFile(s.config) == "" {
		return site.Conflict([]string{"its registry was set up without --registry-host"}, s.Registry)
	}
	return site.Conflict(site.Differences(join.Site{Registry: s.Registry}), s.Registry)
}

// readConfig reads the site's configuration file, and fills in the other fields from it. user is the name of
// the login for pushes to an embedded registry.
func (s *standbySite) readConfig(user string) (err error) {
	if err := files.Abs(&s.configFile); err != nil {
		return err
	}
	if s.configText, err = files.ReadFileUpTo(s.configFile, config.MaxBytes); err != nil {
		return err
	}
	if s.config, err = config.Parse(s.configFile, s.configText, os.LookupEnv); err != nil {
		return err
	}

	s.Name = s.config.Site
	s.Group = s.config.Group
	s.TrustDomain = s.config.TLS.TrustDomain
	s.Dir = filepath.Dir(s.configFile)
	s.DataDir = s.config.DataDir
	s.Host = (&existing.Site{Config: s.config}).Host()
	s.user = user
	s.systemd = service.Find(s.Dir)
	s.planPushLogin()
	return nil
}

// leaveStandby checks that the standby can replace headquarters, and writes the files that it needs for that.
// It replaces the configuration last, and the site stays a standby until then. The agent notices the new
// configuration, and restarts by itself.
func (a *app) leaveStandby(ctx context.Context, c *client.Client, standby *standbySite) error {
	fmt.Fprintln(a.stderr, "Checking that the old headquarters is gone.")
	state, err := client.Call(ctx, c.CheckStandby, &adminv1.CheckStandbyRequest{})
	if err != nil {
		return err
	}
	if addr := state.GetHeadquarters(); addr != "" {
		return &advice.Error{
			What: "headquarters still answers at " + addr,
			Hint: "Nothing was changed. To replace it all the same, stop its agents first.",
		}
	}
	if problem := state.GetProblem(); problem != "" {
		a.addNote(&standby.firstSite, "Warning: "+problem)
	}

	if err := a.chooseRegistry(ctx, standby); err != nil {
		return err
	}
	if err := a.saveStandbyCatalog(ctx, c, standby); err != nil {
		return err
	}

	newConfigText, err := standby.prepareHeadquartersConfig()
	if err != nil {
		return &advice.Error{
			What: err.Error(),
			Hint: "The site is still a standby. Correct that, and run the command again.",
			Err:  err,
		}
	}

	fmt.Fprintln(a.stderr, "Restarting the agent as headquarters.")
	return atomicfile.Replace(standby.configFile, newConfigText, 0o600)
}

// prepareHeadquartersConfig returns the text of the configuration with which the site becomes headquarters,
// and checks that the agent can start with it. It replaces s.config, but not the configuration file.
func (s *standbySite) prepareHeadquartersConfig() ([]byte, error) {
	// Generate a configuration as "fanoutctl init" does. Its registry and the settings of its group are then
	// copied into the standby's configuration.
	generated, err := s.Config()
	if err != nil {
		return nil, err
	}
	text, err := backup.AsHeadquarters(s.configText, generated)
	if err != nil {
		return nil, err
	}

	// The checks read the registry's certificate and login, so create those first.
	if err := s.protectRegistry(); err != nil {
		return nil, err
	}
	s.config, err = config.Check(s.configFile, text, os.LookupEnv, config.Readable)
	if err != nil {
		return nil, err
	}
	if err := agent.Check(s.config); err != nil {
		return nil, err
	}
	return text, nil
}

// chooseRegistry completes the settings of the registry from the flags. Unlike "fanoutctl init", it rejects a
// registry that does not work, because all groups are waiting for this headquarters.
func (a *app) chooseRegistry(ctx context.Context, standby *standbySite) error {
	// Without a password, discover.Registry reads the password file.
	found, err := discover.Registry(ctx, &standby.Registry, "" /* password */, standby.configFile)
	if err != nil {
		return err
	}
	if standby.Registry.Type == "none" {
		return wrongUsage("headquarters needs a registry", "Name one with --registry, or leave that out for the embedded one.")
	}
	works := found.Login == discover.LoginWorks || found.Login == discover.LoginNotNeeded
	if standby.hasExternalRegistry() && !works {
		return &advice.Error{
			What: found.Text,
			Hint: "Nothing was changed. Check --registry, --registry-username, --registry-password-file and --registry-ca-file.",
		}
	}

	a.addNote(&standby.firstSite, found.String())
	// FindPorts stores free ports in standby. Only the port of the registry is used, so its notes are dropped.
	if _, err := standby.FindPorts(); err != nil {
		return err
	}
	return a.copyFilesForService(ctx, &standby.firstSite)
}

// hasExternalRegistry reports whether the new headquarters uses another registry than the embedded one.
func (s *standbySite) hasExternalRegistry() bool { return s.Registry.URL != "" }

// saveStandbyCatalog fetches the catalog from the standby's agent, and saves it in the data directory. It also
// copies the group's current settings from that catalog to standby.Settings.
func (a *app) saveStandbyCatalog(ctx context.Context, c *client.Client, standby *standbySite) error {
	var data bytes.Buffer
	req := &adminv1.SaveCatalogRequest{}
	err := client.ReceiveEach(ctx, client.ResponseTimeout, c.SaveCatalog, req, func(r *adminv1.SaveCatalogResponse) error {
		_, err := data.Write(r.GetData())
		return err
	})
	if err != nil {
		return err
	}

	saved, err := checkCatalog(bytes.NewReader(data.Bytes()))
	if err != nil {
		return fmt.Errorf("the agent sent an incomplete or damaged catalog: %w", err)
	}

	standby.Settings = groupconfig.Configured(saved.Settings())
	publish := standby.Settings.GetPublish()
	// An external registry may already have old tags, which headquarters must not publish as new pushes.
	mayPublishOldTags := publish != nil && publish.Existing != "ignore"
	if standby.hasExternalRegistry() && mayPublishOldTags {
		publish.Existing = "ignore"
		a.addNote(&standby.firstSite, "publish.existing is set to ignore, so that the old tags of that registry are not taken for pushes.")
	}

	return atomicfile.Replace(filepath.Join(standby.DataDir, backup.StandbyCatalog), data.Bytes(), 0o600)
}

// protectRegistry sets up a certificate and a login for an embedded registry that other machines can reach, as
// "fanoutctl init" does. It does nothing without --registry-host.
func (s *standbySite) protectRegistry() error {
	if len(s.RegistryHosts) == 0 {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(s.pushPasswordFile), 0o700); err != nil {
		return err
	}
	return errors.Join(s.addHostsToCertificate(), s.writePushLogin())
}

// addHostsToCertificate issues the site's certificate again with all of RegistryHosts. It does nothing if the
// certificate already covers those hosts. The key stays the same, because the running agent uses it.
func (s *standbySite) addHostsToCertificate() error {
	certs, err := serving.ReadCertificates(s.config.TLS.Cert)
	if err != nil || len(certs) == 0 {
		return err
	}
	isMissing := func(host string) bool { return certs[0].VerifyHostname(host) != nil }
	if !slices.ContainsFunc(s.RegistryHosts, isMissing) {
		return nil
	}

	// Without a trust domain, LoadAuthority takes the one in the CA's certificate.
	authority, err := identity.LoadAuthority(s.config.Authority.Dir, "" /* trustDomain */)
	if err != nil {
		return fmt.Errorf("--registry-host needs the certificate authority: %w", err)
	}
	id := identity.ID{Group: s.Group, Site: s.Name}
	chain, err := authority.IssueWithHosts(id, s.RegistryHosts, certs[0].PublicKey, time.Now(), s.config.Authority.Lifetime)
	if err != nil {
		return err
	}
	return atomicfile.Replace(s.config.TLS.Cert, identity.EncodePEM(chain), 0o644)
}

// awaitRestart waits until the agent answers as headquarters. It returns an error after restartTimeout.
func (a *app) awaitRestart(ctx context.Context, standby *standbySite) error {
	askMembers := func(ctx context.Context, c *client.Client) error {
		_, err := client.Call(ctx, c.Members, &adminv1.MembersRequest{})
		return err
	}

	began := time.Now()
	for time.Since(began) < restartTimeout {
		// Ask only after the agent has converted its data. Before that, an answer could still come from the
		// standby.
		if !backup.IsLeavingStandby(standby.config) {
			if err := a.withClient(ctx, askMembers); err == nil {
				return nil
			}
		}
		if err := wait.For(ctx, restartPollInterval); err != nil {
			return err
		}
	}

	start := "fanoutd --config " + phrase.ShellQuote(standby.configFile)
	if standby.systemd != nil {
		start, _ = standby.systemd.StartCommand()
	}
	return &advice.Error{
		What: "the agent has not started as headquarters",
		Hint: "Check its log. If it does not run, start it: " + start + "\nThen run this command again.",
	}
}

// adviceForPipelines returns the lines of output that explain what users must change to work with the new
// headquarters.
func (s *standbySite) adviceForPipelines() []string {
	cfg := s.config
	lines := []string{"", cfg.Site + " is headquarters now. Change this in your pipelines:",
		"  Push to:    " + cmp.Or(strings.Join(serving.URLs(cfg), ", "), cfg.Registry.Listen)}
	hasPushPassword := config.Readable(s.pushPasswordFile) == nil
	if hasPushPassword {
		lines = append(lines, "  Log in as:  "+s.user+", with the password in "+s.pushPasswordFile)
	} else if cfg.Registry.Auth.Htpasswd != "" {
		lines = append(lines, "  Log in:     with the same passwords")
	}
	if serving.CertFile(cfg) != "" {
		lines = append(lines, "  Trust:      "+cfg.TLS.CA)
	}
	lines = append(lines, "  fanoutctl:  --server "+cfg.Fabric.Advertise+", with the same certificates")

	if clients := serving.DescribeClients(cfg); clients != "" {
		lines = append(lines, "Registry: "+clients+".")
	}
	if cfg.Registry.Type == registry.TypeHarbor {
		lines = append(lines, "To give that Harbor its webhooks, run: fanoutctl harbor setup --write --url "+cfg.Registry.URL)
	}

	return append(lines,
		"Keep the old registry's name in your manifests, since the nodes pull only that name from their sites.",
		"To set up another node, give that name to fanoutctl mirror with --name.",
		"The images return from the provinces. Now make a backup, and add a new standby.")
}
