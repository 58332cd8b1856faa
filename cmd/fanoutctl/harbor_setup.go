package main

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/app/install/harborsetup"
	"github.com/fanout-io/fanout/internal/app/install/pod"
	"github.com/fanout-io/fanout/internal/app/install/service"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/harbor"
)

const harborSetupHelp = `Create a robot account with the least rights that the agent on this machine needs, store its secret in a
file, and at headquarters give each project a webhook that reports pushes. Later projects get theirs from the
agent, but not in shadow mode: run the command again for them. What exists is checked and, if needed, corrected,
so also run it whenever "fanoutctl doctor" reports a missing right or webhook. Also run it after an upgrade of Harbor,
since the rights depend on its version, which must be 2.5 or later. Additional rights of the account
are kept, unless they prevent it from working. If the account has expired, or expires within 30 days, the
command removes its expiry.

A new site does not need this command: "fanoutctl init" and "fanoutd join" do the same with --harbor-setup.

The command also creates the project fanout, where the agent keeps its holds, and makes sure that it is private
and has no quota. It names the rules for tag retention and immutable tags that work against the agent, and changes
none of them.

The command prints the lines that the agent's configuration needs. With --write it also sets them there, and
leaves the rest of the file as it is. What the agent uses now keeps working until you restart it.
With -o json, "changed" says whether anything was changed, and "written" whether the agent needs that restart.

With --pull-account, it also creates a robot with the name of that pull account, which may only pull from the
account's projects. The agent checks the secret first. Each run deletes or narrows such robots if their accounts
are revoked or allow less, and names the differences that remain. A robot that you have made at headquarters
keeps its rights. Once --pull-account has named it, it follows the account's secret and its revocation.

With --follow-private, the agent may make a project private when the settings require a login for it.

With --remove, it deletes the account, and then its webhooks and their secrets. Stop the agent first. If Harbor
still has jobs for a webhook, the command waits for up to four minutes, and a second run continues. An account
that other agents may use stays, unless --robot names it. The robots of pull accounts stay, too. If the site's
machine is lost, run the command on another one, and name the site with --site.`

func (a *app) harborSetupCommand() *cobra.Command {
	var login *harborFlags
	var pullAccounts, pullSecretFiles []string
	opts := harborsetup.Options{
		FindService: service.Find,
		Env: func(name string) (string, bool) {
			value := a.env(name)
			return value, value != ""
		},
	}

	cmd := &cobra.Command{
		Use:   "setup [--url URL]",
		Short: "Create the account and the webhooks that an agent needs",
		Long:  harborSetupHelp,
		Example: `  fanoutctl harbor setup --dry-run
  fanoutctl harbor setup --url https://harbor.example.com --write
  fanoutctl harbor setup --webhook http://10.0.0.1:7402/hooks/harbor
  fanoutctl harbor setup --pull-account 'robot$clusters' --pull-secret-file secret`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if pod.Find(a.env) != nil {
				return &advice.Error{
					What: "a pod takes Harbor's account from a secret, which this command can't write",
					Hint: "Run it on your own machine, with --secrets-dir: see \"Beside Harbor\" in docs/install/kubernetes.md.",
				}
			}

			opts.NeedConfig = cmd.Flags().Changed("config")
			opts.Waiting = func(why string) { fmt.Fprintln(a.stderr, screen.Clean(why)) }
			var err error
			opts.PullAccounts, err = a.harborPullAccounts(pullAccounts, pullSecretFiles)
			if err != nil {
				return err
			}
			setup, err := harborsetup.New(opts)
			if err != nil {
				return err
			}

			login.caFile = setup.CAFile()
			clients, err := a.harborClients(login, setup.URL())
			if err != nil {
				return err
			}
			defer clients[0].Close()

			ctx, cancel := a.withTimeout(cmd.Context())
			defer cancel()
			doc, err := setup.Run(ctx, clients[0], setupAgent{app: a, socket: setup.Socket()})
			// Run can return a document together with an error. Print the document in that case, too.
			if doc != nil {
				err = errors.Join(a.print(*doc), err)
			}
			return err
		},
	}

	login = addHarborLoginFlags(cmd)
	f := cmd.Flags()
	f.StringVar(&opts.URL, "url", "", "address of Harbor, such as https://harbor.example.com (default: that of the configuration)")
	f.StringVar(&opts.CAFile, "ca-file", "", "CA of Harbor's certificate, if the system does not trust it (default: that of the configuration)")
	f.StringVar(&opts.Robot, "robot", "", "name of the robot account, without Harbor's prefix (default: that of the configuration, or fanout-SITE)")
	f.StringVar(&opts.PasswordFile, "registry-password-file", "", "file for the secret of the robot account (default: that of the configuration, or /etc/fanout/registry-password)")
	f.StringVar(&opts.SecretsDir, "secrets-dir", "", "directory for this secret and that of the webhooks (default: that of the configuration)")
	f.StringVar(&opts.Webhook, "webhook", "", "address at which Harbor reaches the agent, such as http://HOST:7402/hooks/harbor (default: from the configuration)")
	f.StringVar(&opts.ConfigFile, "config", harbor.AgentConfig, "configuration of the agent")
	f.BoolVar(&opts.Write, "write", false, "set the lines that are missing in the configuration")
	f.BoolVar(&opts.DryRun, "dry-run", false, "show what would change, and change nothing")
	f.BoolVar(&opts.Remove, "remove", false, "delete the account and its webhooks")
	f.StringVar(&opts.Site, "site", "", "with --remove: the site whose account and webhooks are deleted (default: that of the configuration)")
	f.StringArrayVar(&pullAccounts, "pull-account", nil, "pull account that gets a robot in this Harbor; can be repeated")
	f.StringArrayVar(&pullSecretFiles, "pull-secret-file", nil, "file with its secret, or - for stdin; one for each --pull-account")
	f.BoolVar(&opts.FollowPrivate, "follow-private", false, "let the agent make projects private that need a login; later runs keep that right")

	for _, flag := range []string{"write", "pull-account", "follow-private"} {
		cmd.MarkFlagsMutuallyExclusive(flag, "remove")
	}
	a.completeFlag(cmd, "config", completeFiles)
	return cmd
}
