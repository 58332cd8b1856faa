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

// This file makes a standby headquarters. Package backup describes the steps.

// restartTime is how long the agent of a standby may take to stop, and to start as headquarters.
const restartTime = time.Minute

// standbySite is a standby that becomes the first site of a new headquarters.
type standbySite struct {
	firstSite
	configFile string
	text       []byte // of configFile
}

// addFromStandby adds --from-standby and its flags to the command "restore".
func (a *app) addFromStandby(cmd *cobra.Command, finishing *finishFlags) {
	s := &standbySite{}
	own := pflag.NewFlagSet("", pflag.ContinueOnError)
	own.StringVar(&s.configFile, "config", filepath.Join(service.ConfigDir, join.ConfigFile), "configuration file of the standby")
	own.StringSliceVar(&s.RegistryHosts, "registry-host", nil, registryHostHelp)
	registryFlags(own, &s.Registry)
	cmd.Flags().AddFlagSet(own)
	wanted := cmd.Flags().Bool("from-standby", false, "make the standby on this machine headquarters, and finish")
	for _, other := range []string{"finish", "fresh", "dry-run", "dir", "no-service"} {
		cmd.MarkFlagsMutuallyExclusive("from-standby", other)
	}
	cmd.Long += `

With --from-standby, the standby on this machine becomes headquarters, and no FILE is needed. The flags for
its registry are those of "fanoutctl init". See docs/standby.md.`
	checkArgs := cmd.Args
	run := cmd.RunE
	cmd.Args = func(cmd *cobra.Command, given []string) (err error) {
		if *wanted {
			return noArgs(cmd, given)
		}
		own.VisitAll(func(f *pflag.Flag) {
			if f.Changed {
				err = errors.New("--" + f.Name + " needs --from-standby")
			}
		})
		return cmp.Or(err, checkArgs(cmd, given))
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		if *wanted {
			return a.restoreFromStandby(cmd.Context(), s, finishing)
		}
		return run(cmd, args)
	}
}

func (a *app) restoreFromStandby(ctx context.Context, s *standbySite, finishing *finishFlags) error {
	const where = "Run the command on the machine of the standby, as root or as the agent's user. --config names the agent's file."
	if err := s.read(defaultUser(a.env)); err != nil {
		return &advice.Problem{What: err.Error(), Hint: where, Err: err}
	}
	socket := "unix:" + s.config.Fabric.Socket
	if a.flags.context != "" || a.flags.server != "" && a.flags.server != socket {
		return wrongUsage("--from-standby uses only the agent on this machine", "Leave out --server and --context.")
	}
	a.flags.server = socket
	var err error
	switch {
	case !finishing.yes && !a.asks:
		err = wrongUsage("confirmation is required, but this is not a terminal", "To finish without confirmation, use --yes.")
	case s.config.Raft.Standby:
		err = a.withClient(ctx, func(ctx context.Context, c *client.Client) error { return a.leaveStandby(ctx, c, s) })
	case backup.WasStandby(s.config): // the command is repeated
		site := existing.Site{File: s.configFile, Config: s.config}
		err = site.Conflict(site.Differences(join.Site{Registry: s.Registry}), s.Registry)
		if len(s.RegistryHosts) > 0 && serving.CertFile(s.config) == "" {
			err = site.Conflict([]string{"its registry was set up without --registry-host"}, s.Registry)
		}
	default:
		err = &advice.Problem{What: s.Name + " is no standby", Hint: where}
	}
	if err != nil {
		return err
	}
	if err := a.awaitRestart(ctx, s); err != nil {
		return err
	}
	if err := s.certifyHosts(); err != nil { // the standby may have renewed its certificate in its last second
		return err
	}
	if err := a.withClient(ctx, func(ctx context.Context, c *client.Client) error { return a.finishRestore(ctx, c, finishing) }); err != nil {
		return err
	}
	if s.systemd != nil && s.systemd.HasUnit(ctx) {
		if err := s.systemd.EnableBackups(ctx); err != nil {
			fmt.Fprintln(a.stderr, "Warning: "+err.Error())
		}
	}
	for _, line := range s.changesForPipelines() {
		fmt.Fprintln(a.stderr, screen.Clean(line))
	}
	return nil
}

// read reads the site's configuration. user gets the password of an embedded registry.
func (s *standbySite) read(user string) (err error) {
	if err := files.Abs(&s.configFile); err != nil {
		return err
	}
	if s.text, err = files.ReadFileUpTo(s.configFile, config.MaxBytes); err != nil {
		return err
	}
	if s.config, err = config.Parse(s.configFile, s.text, os.LookupEnv); err != nil {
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
	s.addPushLogin()
	return nil
}

// leaveStandby checks everything, and writes the files of headquarters. Until the configuration, which comes last, the site
// stays a standby.
func (a *app) leaveStandby(ctx context.Context, c *client.Client, s *standbySite) error {
	fmt.Fprintln(a.stderr, "Checking that the old headquarters is gone.")
	state, err := client.Call(ctx, c.CheckStandby, &adminv1.CheckStandbyRequest{})
	if err != nil {
		return err
	}
	if addr := state.GetHeadquarters(); addr != "" {
		return &advice.Problem{
			What: "headquarters still answers at " + addr,
			Hint: "Nothing was changed. To replace it all the same, stop its agents first.",
		}
	}
	if problem := state.GetProblem(); problem != "" {
		a.addNote(&s.firstSite, "Warning: "+problem)
	}
	if err := a.chooseRegistry(ctx, s); err != nil {
		return err
	}
	if err := a.saveStandbyCatalog(ctx, c, s); err != nil {
		return err
	}
	text, err := s.Config()
	if err == nil {
		text, err = backup.AsHeadquarters(s.text, text)
	}
	if err == nil {
		err = s.protectRegistry()
	}
	if err == nil {
		s.config, err = config.Check(s.configFile, text, os.LookupEnv, config.Readable)
	}
	if err == nil {
		err = agent.Check(s.config)
	}
	if err != nil {
		return &advice.Problem{
			What: err.Error(),
			Hint: "The site is still a standby. Correct that, and run the command again.",
			Err:  err,
		}
	}
	fmt.Fprintln(a.stderr, "Restarting the agent as headquarters.")
	return atomicfile.Replace(s.configFile, text, 0o600)
}

// chooseRegistry completes the flags of the registry. Unlike init, it refuses one that does not work, since the tree waits.
func (a *app) chooseRegistry(ctx context.Context, s *standbySite) error {
	found, err := discover.Registry(ctx, &s.Registry, "", s.configFile)
	works := found.Login == discover.LoginWorks || found.Login == discover.LoginNotNeeded
	switch {
	case err != nil:
		return err
	case s.Registry.Type == "none":
		return wrongUsage("headquarters needs a registry", "Name one with --registry, or leave that out for the embedded one.")
	case s.Registry.URL != "" && !works:
		return &advice.Problem{
			What: found.Text,
			Hint: "Nothing was changed. Check --registry, --registry-username, --registry-password-file and --registry-ca-file.",
		}
	}
	a.addNote(&s.firstSite, found.String())
	if _, err := s.FindPorts(); err != nil { // only that of the registry is used
		return err
	}
	return a.adoptFiles(ctx, &s.firstSite)
}

// saveStandbyCatalog saves the catalog in the data directory, and takes the group's current settings from it.
func (a *app) saveStandbyCatalog(ctx context.Context, c *client.Client, s *standbySite) error {
	var data bytes.Buffer
	err := client.Each(ctx, client.Silence, c.SaveCatalog, &adminv1.SaveCatalogRequest{}, func(r *adminv1.SaveCatalogResponse) error {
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
	s.Settings = groupconfig.Configured(saved.Settings())
	if publish := s.Settings.GetPublish(); s.Registry.URL != "" && publish != nil && publish.Existing != "ignore" {
		publish.Existing = "ignore"
		a.addNote(&s.firstSite, "publish.existing is set to ignore, so that the old tags of that registry are not taken for pushes.")
	}
	return atomicfile.Replace(filepath.Join(s.DataDir, backup.StandbyCatalog), data.Bytes(), 0o600)
}

// protectRegistry gives an embedded registry that serves its network a certificate and a login, as init does.
func (s *standbySite) protectRegistry() error {
	if len(s.RegistryHosts) == 0 {
		return nil
	}
	if err := os.MkdirAll(filepath.Dir(s.pushPasswordFile), 0o700); err != nil {
		return err
	}
	return errors.Join(s.certifyHosts(), s.writePushLogin())
}

// certifyHosts adds the hosts of the registry to the site's certificate. The key stays, since the agent uses it.
func (s *standbySite) certifyHosts() error {
	certs, err := serving.ReadCertificates(s.config.TLS.Cert)
	if err != nil || len(certs) == 0 {
		return err
	}
	isMissing := func(host string) bool { return certs[0].VerifyHostname(host) != nil }
	if !slices.ContainsFunc(s.RegistryHosts, isMissing) {
		return nil
	}
	authority, err := identity.LoadAuthority(s.config.Authority.Dir, "")
	if err != nil {
		return fmt.Errorf("--registry-host needs the certificate authority: %w", err)
	}
	chain, err := authority.IssueWithHosts(identity.ID{Group: s.Group, Site: s.Name}, s.RegistryHosts, certs[0].PublicKey,
		time.Now(), s.config.Authority.Lifetime)
	if err != nil {
		return err
	}
	return atomicfile.Replace(s.config.TLS.Cert, identity.EncodePEM(chain), 0o644)
}

// awaitRestart waits until the agent runs as headquarters.
func (a *app) awaitRestart(ctx context.Context, s *standbySite) error {
	askMembers := func(ctx context.Context, c *client.Client) error {
		_, err := client.Call(ctx, c.Members, &adminv1.MembersRequest{})
		return err
	}
	for began := time.Now(); time.Since(began) < restartTime; {
		if !backup.IsLeavingStandby(s.config) && a.withClient(ctx, askMembers) == nil {
			return nil
		}
		if err := wait.For(ctx, time.Second/4); err != nil {
			return err
		}
	}
	start := "fanoutd --config " + phrase.ShellQuote(s.configFile)
	if s.systemd != nil {
		start, _ = s.systemd.StartCommand()
	}
	return &advice.Problem{
		What: "the agent has not started as headquarters",
		Hint: "Check its log. If it does not run, start it: " + start + "\nThen run this command again.",
	}
}

// changesForPipelines returns the lines that tell what is different at the new headquarters.
func (s *standbySite) changesForPipelines() []string {
	cfg := s.config
	lines := []string{"", cfg.Site + " is headquarters now. Change this in your pipelines:",
		"  Push to:    " + cmp.Or(strings.Join(serving.URLs(cfg), ", "), cfg.Registry.Listen)}
	if config.Readable(s.pushPasswordFile) == nil {
		lines = append(lines, "  Log in as:  "+s.user+", with the password in "+s.pushPasswordFile)
	} else if cfg.Registry.Auth.Htpasswd != "" {
		lines = append(lines, "  Log in:     with the same passwords")
	}
	if serving.CertFile(cfg) != "" {
		lines = append(lines, "  Trust:      "+cfg.TLS.CA)
	}
	lines = append(lines, "  fanoutctl:  --server "+cfg.Fabric.Advertise+", with the same certificates")
	if clients := serving.Clients(cfg); clients != "" {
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
