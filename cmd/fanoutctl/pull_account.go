package main

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/crypto/bcrypt"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/app/install/harborsetup"
	"github.com/fanout-io/fanout/internal/domain/pull"
	"github.com/fanout-io/fanout/internal/files/textfile"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

const (
	// minSecretLength is the minimum length that Harbor requires of a secret.
	minSecretLength = 8
	// maxSecretLength is the maximum number of bytes that bcrypt reads.
	maxSecretLength = 72

	secretFileHelp = "file with the secret, or - for stdin (default: a new one, which is printed once)"
)

func (a *app) pullAccountCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:   "pull-account",
		Short: "Manage the accounts with which nodes pull private images",
		Long: `Manage accounts that may only pull. An account works at the embedded registries of its groups, also while their
links are down. The key pull of a Group document says which repositories need a login.

The secret never leaves this machine. Headquarters stores a hash, and sends it only to the account's groups and
those above them. A Harbor does not follow by itself: see "fanoutctl harbor setup".`,
		Example: `  fanoutctl pull-account create 'robot$clusters' --repository 'shop/**' --group 'hq/**' --secret-file secret
  fanoutctl pull-account list`,
	}, a.pullAccountCreateCommand(), a.pullAccountListCommand(), a.pullAccountUpdateCommand(), a.pullAccountRotateCommand(),
		a.pullAccountRevokeCommand())
}

// pullAccountChange has the request and the flags of a command that changes one pull account.
type pullAccountChange struct {
	req *adminv1.ChangePullAccountRequest
	// secretFile is the value of --secret-file. If it is empty, a command that needs a secret generates one.
	secretFile string
}

// setUpPullAccountChange makes cmd a command that applies verb, such as pull.Create, to the account named by
// its argument. The caller binds its flags to the returned change.
func (a *app) setUpPullAccountChange(cmd *cobra.Command, verb string) *pullAccountChange {
	change := &pullAccountChange{req: &adminv1.ChangePullAccountRequest{Verb: verb}}
	cmd.Args = argsBetween(1, 1, "the NAME of an account")
	cmd.ValidArgsFunction = cobra.NoFileCompletions
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		change.req.Name = args[0]
		return a.changePullAccount(cmd.Context(), change)
	}
	return change
}

// addScopeFlags adds the flags that set which repositories an account may pull, and at which groups.
func (a *app) addScopeFlags(cmd *cobra.Command, req *adminv1.ChangePullAccountRequest) {
	f := cmd.Flags()
	f.StringArrayVar(&req.Repositories, "repository", nil, "pattern of the repositories that it may pull; can be repeated")
	f.StringArrayVar(&req.Groups, "group", nil, "path or pattern of the groups at which it is valid; can be repeated")
	a.completeFlag(cmd, "group", a.completeGroups)
}

func (a *app) pullAccountCreateCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "create NAME --repository PATTERN --group PATTERN",
		Short: "Create an account",
		Long: `Create an account that may pull some repositories at some groups. A path selects only that group, so write
'hq/guangdong/**' for a province with its cities.

To keep the pull secrets that your clusters have, use the name and the secret of their robot in headquarters'
Harbor. Put the name in single quotes, because it has a dollar sign.`,
		Example: `  fanoutctl pull-account create 'robot$clusters' --repository 'shop/**' --group 'hq/**' --secret-file secret
  fanoutctl pull-account create guangdong --repository 'payroll/**' --group 'hq/guangdong/**' > secret`,
		PreRun: func(cmd *cobra.Command, _ []string) { requireFlags(cmd, "repository", "group") },
	}

	change := a.setUpPullAccountChange(cmd, pull.Create)
	a.addScopeFlags(cmd, change.req)
	cmd.Flags().StringVar(&change.secretFile, "secret-file", "", secretFileHelp)
	return cmd
}

func (a *app) pullAccountUpdateCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "update NAME [--repository PATTERN] [--group PATTERN]",
		Short:   "Change what an account may pull, or where",
		Long:    "Replace all repositories of an account, or all its groups, or both. Its secrets stay.",
		Example: "  fanoutctl pull-account update guangdong --repository 'payroll/**' --repository 'shop/**'",
	}
	change := a.setUpPullAccountChange(cmd, pull.Update)
	a.addScopeFlags(cmd, change.req)
	return cmd
}

func (a *app) pullAccountRotateCommand() *cobra.Command {
	var finish, abort bool
	cmd := &cobra.Command{
		Use:   "rotate NAME",
		Short: "Replace the secret of an account",
		Long: `Give an account a second secret. Both work while you change the pull secrets of your clusters. Then revoke the
older one with --finish. Headquarters sees only hashes, so it can't notice if the new secret is the old one.

If the second secret is lost or has leaked, withdraw it with --abort. The older one keeps working.`,
		Example: `  fanoutctl pull-account rotate 'robot$clusters' --secret-file new-secret
  fanoutctl pull-account rotate 'robot$clusters' --finish`,
	}

	change := a.setUpPullAccountChange(cmd, pull.Rotate)
	// --finish and --abort are verbs of their own, and are known only once the flags are parsed.
	cmd.PreRun = func(*cobra.Command, []string) {
		if finish {
			change.req.Verb = pull.Finish
		}
		if abort {
			change.req.Verb = pull.Abort
		}
	}

	cmd.Flags().StringVar(&change.secretFile, "secret-file", "", secretFileHelp)
	cmd.Flags().BoolVar(&finish, "finish", false, "revoke the older of the two secrets")
	cmd.Flags().BoolVar(&abort, "abort", false, "withdraw the newer of the two secrets")
	cmd.MarkFlagsMutuallyExclusive("secret-file", "finish", "abort")
	return cmd
}

func (a *app) pullAccountRevokeCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "revoke NAME",
		Short: "Refuse all secrets of an account",
		Long: `Refuse all secrets of an account. Each embedded registry does so within seconds, or as soon as its link is back.
You can create an account of the same name again.`,
		Example: "  fanoutctl pull-account revoke guangdong",
	}
	a.setUpPullAccountChange(cmd, pull.Revoke)
	return cmd
}

func (a *app) pullAccountListCommand() *cobra.Command {
	return &cobra.Command{
		Use:               "list",
		Short:             "List the accounts",
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		Long: `List the accounts, and the sites that have not confirmed the latest change. A site with a Harbor is also
named while a robot there is missing, or differs from its account.`,
		Example: "  fanoutctl pull-account list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := client.Call(ctx, c.PullAccounts, &adminv1.PullAccountsRequest{})
				if err != nil {
					return err
				}
				return a.print(view.PullAccountsOf(r))
			})
		},
	}
}

// changePullAccount sends a change to headquarters, and prints the result. Only the hash of a new secret is
// sent. If the secret was generated here, the output includes it.
func (a *app) changePullAccount(ctx context.Context, change *pullAccountChange) error {
	req := change.req
	switch {
	case req.Verb == pull.Create && looksCutByShell(req.Name):
		return wrongUsage(fmt.Sprintf("the name is %q, so the shell has probably removed a part of it", req.Name),
			"Put the name in single quotes, as in 'robot$clusters'.")
	case req.Verb == pull.Update && len(req.Groups)+len(req.Repositories) == 0:
		return wrongUsage("nothing to change", "Pass --repository, --group, or both.")
	}

	generatedSecret := ""
	if req.Verb == pull.Create || req.Verb == pull.Rotate {
		secret, err := a.readOrGenerateSecret(change.secretFile)
		if err != nil {
			return err
		}
		if change.secretFile == "" {
			generatedSecret = secret
		}

		req.Hash, err = bcrypt.GenerateFromPassword([]byte(secret), bcrypt.DefaultCost)
		if err != nil {
			return err
		}
	}

	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		r, err := client.Call(ctx, c.ChangePullAccount, req)
		if err != nil {
			return err
		}

		a.printWarnings(r.GetWarnings())
		doc := view.ChangedPullAccountOf(req.Name, r, generatedSecret)
		if generatedSecret != "" {
			fmt.Fprintln(a.stderr, doc.Summary(), "Store the new secret now, since it is not shown again.")
		}
		return a.print(doc)
	})
}

// looksCutByShell reports whether the shell has probably shortened a name. Harbor's robots have names such as
// "robot$clusters". Without single quotes, the shell reads "$clusters" as a variable, and leaves only "robot".
// Of a project's robot, such as "robot$shop+ci", it leaves "robot+ci".
func looksCutByShell(name string) bool {
	return name == "robot" || strings.HasPrefix(name, "robot+")
}

// readOrGenerateSecret reads the secret from a file, and checks it. If file is empty, it generates a new secret.
func (a *app) readOrGenerateSecret(file string) (string, error) {
	if file == "" {
		return newPullSecret(), nil
	}

	content, err := a.readInput(file)
	if err != nil {
		return "", err
	}

	secret := textfile.Value(content)
	switch {
	case strings.ContainsAny(secret, "\r\n") || strings.HasPrefix(secret, "{"):
		return "", &advice.Error{
			What: file + " has more than a secret",
			Hint: "Write only the secret into it. In a file that Harbor has exported, that is the value of \"secret\".",
		}
	case len(secret) < minSecretLength || len(secret) > maxSecretLength:
		return "", &advice.Error{
			What: fmt.Sprintf("the secret in %s has %d bytes", file, len(secret)),
			Hint: fmt.Sprintf("It needs %d to %d. To get a new secret, run 'fanoutctl pull-account create' or 'rotate' "+
				"without --secret-file.", minSecretLength, maxSecretLength),
		}
	default:
		return secret, nil
	}
}

// newPullSecret returns 32 random letters and digits that Harbor accepts as a secret.
func newPullSecret() string {
	for {
		random := make([]byte, 24) // 24 bytes are 32 characters in base64.
		_, _ = rand.Read(random)   // rand.Read never fails.
		secret := base64.StdEncoding.EncodeToString(random)
		if harborsetup.IsSecretAccepted(secret) && !strings.ContainsAny(secret, "+/") {
			return secret
		}
	}
}
