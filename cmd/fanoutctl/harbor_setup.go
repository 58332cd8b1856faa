package main

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/advice"
	"github.com/fanout-io/fanout/internal/bounded"
	"github.com/fanout-io/fanout/internal/service"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/view"
)

// harborSetup prepares a Harbor for the agent on this machine.
type harborSetup struct {
	*harborFlags
	robot, secretFile, webhook, configFile string
	secretsDir                             string // for both secrets; empty: where the configuration has them
	dryRun, write, remove                  bool
	derived                                bool             // webhook follows from the configuration
	accounts                               []string         // names that the robot account can have
	systemd                                *service.Systemd // runs the agent; nil: something else does

	harbor  *harbor.Client
	version harbor.Version
	config  *config.Config // nil: there is none yet
	login   agentLogin     // of the agent now
	text    []byte         // of the configuration
	env     func(name string) (string, bool)
	doc     view.HarborSetup
}

func (a *app) harborSetupCommand() *cobra.Command {
	s := &harborSetup{}
	cmd := &cobra.Command{
		Use:   "setup --url URL",
		Short: "Create the account and the webhooks that an agent needs",
		Long: `Create a robot account with the least rights that the agent on this machine needs, store its secret in a
file, and at headquarters give each project a webhook that reports pushes. Later projects get theirs from the
agent, but not in shadow mode: run the command again for them. What exists is checked and, if needed, corrected,
so also run it whenever "fanoutctl doctor" reports a missing right or webhook. Also run it after an upgrade of Harbor,
since the rights depend on its version, which must be 2.5 or later. Additional rights of the account
are kept, unless they prevent it from working. If the account has expired, or expires within 30 days, the
command removes its expiry.

The command prints the lines that the agent's configuration needs. With --write it also sets them there, and
leaves the rest of the file as it is. What the agent uses now keeps working until you restart it.

With --remove, it deletes the account, its webhooks and their secrets again. Stop the agent first. An account
that other agents may use stays, unless --robot names it.`,
		Example: `  fanoutctl harbor setup --url https://harbor.example.com --dry-run
  fanoutctl harbor setup --url https://harbor.example.com --write
  fanoutctl harbor setup --url https://harbor.example.com --webhook http://10.0.0.1:7402/hooks/harbor`,
		Args: noArgs, ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if _, err := harbor.CleanURL(s.url); err != nil {
				return wrongUsage(err.Error(), "")
			}
			if err := s.readConfig(a.env, cmd.Flags().Changed("config")); err != nil {
				return err
			}
			if s.config != nil {
				s.runBy(service.Find(filepath.Dir(s.configFile)))
			}
			clients, err := a.harborClients(s.harborFlags, s.url)
			if err != nil {
				return err
			}
			s.harbor = clients[0]
			defer s.harbor.Close()
			ctx, cancel := a.bounded(cmd.Context())
			defer cancel()
			err = s.run(ctx)
			if s.doc.Account.Name != "" {
				err = errors.Join(a.print(s.doc), err)
			}
			return err
		},
	}
	s.harborFlags = a.harborLogin(cmd)
	f := cmd.Flags()
	f.StringVar(&s.robot, "robot", "", "name of the robot account, without Harbor's prefix (default: that of the configuration, or fanout-SITE)")
	f.StringVar(&s.secretFile, "registry-password-file", "", "file for the secret of the robot account (default: that of the configuration, or /etc/fanout/registry-password)")
	f.StringVar(&s.secretsDir, "secrets-dir", "", "directory for this secret and that of the webhooks (default: that of the configuration)")
	f.StringVar(&s.webhook, "webhook", "", "address at which Harbor reaches the agent, such as http://HOST:7402/hooks/harbor (default: from the configuration)")
	f.StringVar(&s.configFile, "config", harbor.AgentConfig, "configuration of the agent")
	f.BoolVar(&s.write, "write", false, "set the lines that are missing in the configuration")
	f.BoolVar(&s.dryRun, "dry-run", false, "show what would change, and change nothing")
	f.BoolVar(&s.remove, "remove", false, "delete the account and its webhooks")
	cmd.MarkFlagsMutuallyExclusive("write", "remove")
	a.completeFlag(cmd, "config", completeFiles)
	return cmd
}

// readConfig reads the agent's configuration, if there is one, and takes from it what no flag says.
func (s *harborSetup) readConfig(env func(string) string, required bool) error {
	var err error
	if s.configFile, err = filepath.Abs(s.configFile); err != nil {
		return err
	}
	s.env = func(name string) (string, bool) { v := env(name); return v, v != "" }
	s.text, err = bounded.ReadFile(s.configFile)
	switch {
	case errors.Is(err, fs.ErrNotExist) && (required || s.write):
		return &advice.Problem{What: s.configFile + " does not exist", Err: err,
			Hint: "Name the agent's configuration with --config. Without --config and --write, the command prints what to set elsewhere."}
	case err != nil && !errors.Is(err, fs.ErrNotExist):
		return err
	}
	have := &config.Config{}
	if err == nil {
		s.config, err = config.Parse(s.configFile, s.text, s.env)
		if err != nil {
			return err
		}
		have = s.config
		if s.webhook == "" && have.Headquarters() {
			s.webhook = have.Webhook.URL
			if s.webhook == "" {
				s.webhook, s.derived = hookAddress(have, s.url), true
			}
		}
	}
	dir := filepath.Dir(s.configFile)
	password, hookSecret := have.Registry.PasswordFile, have.Webhook.SecretFile
	if s.secretsDir != "" {
		dir, password, hookSecret = s.secretsDir, "", ""
	}
	s.secretFile = cmp.Or(s.secretFile, password, filepath.Join(dir, "registry-password"))
	s.caFile = cmp.Or(s.caFile, have.Registry.CAFile)
	hookSecret = cmp.Or(hookSecret, filepath.Join(dir, "webhook-secret"))
	if err := absolute(&s.secretFile, &s.caFile, &hookSecret); err != nil {
		return err
	}
	s.doc = view.HarborSetup{SchemaVersion: view.SchemaVersion, DryRun: s.dryRun, Config: s.configFile, ConfigMissing: s.config == nil}
	if s.webhook != "" {
		if !strings.HasSuffix(s.webhook, harbor.HookPath) {
			return wrongUsage("--webhook "+s.webhook+" is not an address for Harbor's webhooks", "Write http://HOST:PORT"+harbor.HookPath+".")
		}
		s.doc.Webhook = &view.HarborWebhook{URL: s.webhook, Projects: []view.HarborProject{},
			SecretFile: hookSecret}
	} else if have.Headquarters() && s.config != nil && !s.remove {
		return wrongUsage("Harbor can't reach this agent at "+have.Fabric.Advertise, "Set --webhook to an address that it can reach.")
	}
	return nil
}

// runBy sets what runs the agent; nil: it is not known.
func (s *harborSetup) runBy(systemd *service.Systemd) {
	if s.systemd = systemd; systemd != nil {
		s.doc.Restart = "systemctl restart " + service.Name
	}
}

func (s *harborSetup) run(ctx context.Context) error {
	if err := s.readLogin(ctx); err != nil {
		return err
	}
	s.accounts = s.accountNames()
	if s.remove {
		return s.undo(ctx)
	}
	if err := s.readVersion(ctx); err != nil {
		return err
	}
	if err := s.checkFiles(); err != nil {
		return err
	}
	if err := s.setUpAccount(ctx); err != nil {
		return err
	}
	s.doc.Settings = describe(s.missing()) // also if a later step fails
	var projects []harbor.Project
	hook := harbor.Webhook{Name: harbor.WebhookName(s.site()), Address: s.webhook}
	if s.doc.Webhook != nil {
		var err error
		if projects, err = s.harbor.Projects(ctx); err != nil {
			return err
		}
		if hook.Secret, err = s.setUpHookSecret(ctx, projects); err != nil {
			return err
		}
	}
	if err := s.adoptFiles(ctx); err != nil {
		return err
	}
	missing := s.missing()
	s.doc.Settings = describe(missing)
	if s.doc.Webhook != nil {
		if err := s.setUpWebhooks(ctx, projects, hook); err != nil {
			return err
		}
		if doubt := hookDoubt(s.webhook); doubt != "" {
			s.doc.Notes = append(s.doc.Notes, doubt)
		}
	}
	if s.write && !s.dryRun {
		if err := s.writeConfig(missing); err != nil {
			return err
		}
	}
	return s.failedProject()
}

// checkFiles returns an error if a file that is missing can't be written, before anything changes.
func (s *harborSetup) checkFiles() error {
	if s.dryRun {
		return nil
	}
	secrets := []string{s.secretFile}
	if s.doc.Webhook != nil {
		secrets = append(secrets, s.doc.Webhook.SecretFile)
	}
	for _, file := range secrets {
		if has, err := readSecret(file); err == nil && has != "" {
			continue
		}
		if err := s.checkWritable(file); err != nil {
			return err
		}
	}
	if s.write {
		return writableBeside(s.configFile)
	}
	return nil
}

// checkWritable returns an error if a secret can't be written to a file.
func (s *harborSetup) checkWritable(file string) error {
	if err := writableBeside(file); err != nil {
		return &advice.Problem{What: err.Error(), Hint: "Run the command as root, or choose another directory with --secrets-dir.", Err: err}
	}
	return nil
}

// writableBeside returns an error if nothing can be created in the directory of a file. It creates the directory.
func writableBeside(file string) error {
	if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
		return err
	}
	probe, err := os.CreateTemp(filepath.Dir(file), ".setup.*")
	if err != nil {
		return err
	}
	return errors.Join(probe.Close(), os.Remove(probe.Name()))
}

// setUpWebhooks gives each project a webhook. What fails for one project does not stop the others.
func (s *harborSetup) setUpWebhooks(ctx context.Context, projects []harbor.Project, hook harbor.Webhook) error {
	w := s.doc.Webhook
	for _, p := range projects {
		change, err := s.harbor.EnsureWebhook(ctx, p, hook, s.dryRun)
		done := view.HarborProject{Project: p.Name, Change: string(change)}
		if err != nil {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			done.Error = err.Error()
		}
		w.Projects = append(w.Projects, done)
	}
	return nil
}

// failedProject returns an error for the first project without a webhook.
func (s *harborSetup) failedProject() error {
	if s.doc.Webhook == nil {
		return nil
	}
	for _, p := range s.doc.Webhook.Projects {
		if p.Error != "" {
			return &advice.Problem{What: "project " + p.Project + ": " + p.Error, Hint: "Run the command again: it continues where something is missing."}
		}
	}
	return nil
}

func (s *harborSetup) site() string {
	if s.config == nil {
		return ""
	}
	return s.config.Site
}
