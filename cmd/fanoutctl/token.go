package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/advice"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/join"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) tokenCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:   "token",
		Short: "Admit new sites, users and reporters",
		Long: `Let new sites, people and pipelines join the fabric. Headquarters needs a CA for that: see
authority.dir in its configuration. The token of a reporter needs none, and is kept by its own group.`,
		Example: `  fanoutctl token create --group hq/guangdong --site gd-a
  fanoutctl token list`,
	}, a.tokenCreateCommand(), a.tokenListCommand(), a.tokenDeleteCommand())
}

const registryHostHelp = "name or IP address under which the embedded registry serves its network; can be repeated " +
	"(default: only its machine can pull)"

const tokenCreateLong = `Print one line to run on the machine of the new site. The token in it works once, and only for this site.
The group may be new. If it exists, the site becomes another member of it.

A site that lost its disk, or whose certificate was revoked, joins again in the same way.

For a site with a Harbor, add "--registry URL --harbor-setup" to the line, and --registry-ca-file for a private
CA. It then also creates the agent's account there.

With --registry-host, the site's embedded registry serves its network over HTTPS. Anybody there can pull, and
nobody can push without a login. A host that another site has is refused.

With --helm, the line is for a Kubernetes cluster, where each pod is a site. With --image it installs a release
of one pod. Without it, it adds a pod to that release, or lets one join again.

With --standby, the site keeps a copy of the catalog and of the keys of headquarters at another place, and can
replace it: see docs/operate/backup.md#a-standby-for-headquarters.

With --user, the line gives a person or a pipeline a certificate. Only an admin of headquarters can create it.
The access file decides which roles the user has.

With --reporter, it prints a token for "fanoutctl report" instead. That can only report, only to --group or else
to the agent's own group, and does not expire.`

func (a *app) tokenCreateCommand() *cobra.Command {
	var ttl, certTTL validityValue
	var helm helmLine
	var reporter string
	req := &adminv1.CreateTokenRequest{}

	cmd := &cobra.Command{
		Use:   "create (--group GROUP --site SITE | --standby --site SITE | --user USER | --reporter NAME)",
		Short: "Print the command with which a new site or user joins",
		Long:  tokenCreateLong,
		Example: `  fanoutctl token create --group hq/guangdong --site gd-a --registry-host gd.example.com
  fanoutctl token create --group hq/guangdong/shenzhen --site sz-0 --registry-host sz.example.com \
    --helm --image hq.example.com:5000/infra/fanout:1
  fanoutctl token create --user carol
  fanoutctl token create --reporter shop --group hq/guangdong/shenzhen > reporter.token
  ssh gd-a.example.com "$(fanoutctl token create --group hq/guangdong --site gd-a --ttl 1h)"`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		PreRun: func(cmd *cobra.Command, _ []string) {
			// Which flags are required depends on whom the token is for. Cobra checks them after PreRun.
			if req.Standby {
				requireFlags(cmd, "site")
			} else if req.User == "" && reporter == "" {
				requireFlags(cmd, "group", "site")
			}
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			if reporter != "" {
				return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
					return a.printReporterToken(ctx, c, reporter, req.Group)
				})
			}

			if ttl != 0 {
				req.Valid = durationpb.New(time.Duration(ttl))
			}
			if certTTL != 0 {
				req.CertificateLifetime = durationpb.New(time.Duration(certTTL))
			}
			if err := checkUserOrSite(req); err != nil {
				return err
			}
			if err := helm.check(cmd.Flags(), req); err != nil {
				return err
			}

			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				return a.printNewToken(ctx, c, req, &helm)
			})
		},
	}

	cmd.Flags().StringVar(&req.Group, "group", "", "path of the site's group, such as hq/guangdong")
	cmd.Flags().StringVar(&req.Site, "site", "", "name of the site")
	cmd.Flags().Var(&ttl, "ttl", "how long the token can be used, such as 2d or 1h (default 24h)")
	cmd.Flags().StringSliceVar(&req.RegistryHosts, "registry-host", nil, registryHostHelp)
	cmd.Flags().StringVar(&req.User, "user", "", "name of a person or a pipeline, instead of a site")
	cmd.Flags().Var(&certTTL, "cert-ttl", "how long the user's certificate is valid (default 90d)")
	helm.addFlags(cmd.Flags())

	cmd.Flags().BoolVar(&req.Standby, "standby", false, "make the site a standby, which gets the keys of headquarters")
	for _, other := range []string{"user", "registry-host", "helm"} {
		cmd.MarkFlagsMutuallyExclusive("standby", other)
	}

	cmd.Flags().StringVar(&reporter, "reporter", "", "name of a reporter, instead of a site")
	for _, other := range []string{"site", "user", "standby", "registry-host", "helm", "ttl", "cert-ttl"} {
		cmd.MarkFlagsMutuallyExclusive("reporter", other)
	}

	a.completeFlag(cmd, "group", a.completeGroups)
	return cmd
}

// checkUserOrSite returns an error if req mixes the flags for a user with those for a site.
func checkUserOrSite(req *adminv1.CreateTokenRequest) error {
	isForUser := req.User != ""
	hasSiteFlags := req.Group != "" || req.Site != "" || len(req.RegistryHosts) > 0
	if isForUser && hasSiteFlags {
		return wrongUsage("--user can't be used with --group, --site or --registry-host", "The access file limits a user to groups.")
	}
	if !isForUser && req.CertificateLifetime != nil {
		return wrongUsage("--cert-ttl is only for --user", "The certificates of sites renew themselves.")
	}
	return nil
}

// printNewToken creates a join token for a site or a user, and prints the command line that uses it. The token
// is generated here. Headquarters gets only a key that is derived from it, and so never stores the secret.
func (a *app) printNewToken(ctx context.Context, c *client.Client, req *adminv1.CreateTokenRequest, helm *helmLine) error {
	token := join.NewToken()
	req.Key = token.Key()
	if helm.enabled {
		if err := helm.adaptToGroup(ctx, c, req); err != nil {
			return err
		}
	}

	resp, err := a.createToken(ctx, c, req)
	if err != nil {
		return err
	}

	if err := checkTokenStoredAsRequested(req, resp); err != nil {
		return err
	}

	if hosts := resp.GetToken().GetRegistryHosts(); len(hosts) > 0 {
		fmt.Fprintln(a.stderr, screen.Clean("Anybody on the site's network will be able to pull from "+strings.Join(hosts, ", ")+
			", except for what needs a login by the settings."))
	}
	a.printWarnings(resp.GetWarnings())
	doc := view.NewTokenOf(resp, string(token))
	if helm.enabled {
		doc.Command = helm.command(resp, token)
	}
	return a.print(doc)
}

// checkTokenStoredAsRequested returns an error if the stored token lacks the requested Standby or RegistryHosts,
// which an older agent ignores. "Root" in the error texts means the leader.
func checkTokenStoredAsRequested(req *adminv1.CreateTokenRequest, resp *adminv1.CreateTokenResponse) error {
	stored := resp.GetToken()
	if req.Standby && !stored.GetStandby() {
		return &advice.Error{
			What: "the root of headquarters is too old for --standby",
			Hint: "Upgrade the agents of headquarters.",
		}
	}
	if len(req.RegistryHosts) > 0 && len(stored.GetRegistryHosts()) == 0 {
		return &advice.Error{
			What: "the root of headquarters is too old for --registry-host",
			Hint: "Upgrade the agents of headquarters.",
		}
	}
	return nil
}

const (
	// headquartersStartTimeout is how long headquarters may take to start and to elect a leader.
	headquartersStartTimeout = 10 * time.Second
	// headquartersPollInterval is the time between two attempts to reach it.
	headquartersPollInterval = headquartersStartTimeout / 50
)

// createToken asks headquarters to store a token. The command often runs right after headquarters was started,
// so it retries for up to headquartersStartTimeout while the agent is unavailable.
func (a *app) createToken(
	ctx context.Context, c *client.Client, req *adminv1.CreateTokenRequest,
) (*adminv1.CreateTokenResponse, error) {
	began := time.Now()
	printedNote := false
	for {
		r, err := client.Call(ctx, c.CreateToken, req)
		if !client.IsUnavailable(err) || time.Since(began) > headquartersStartTimeout {
			return r, err
		}

		if !printedNote {
			printedNote = true
			fmt.Fprintf(a.stderr, "Waiting for headquarters to start: %v\n", c.Explain(err))
		}
		if !wait.Sleep(ctx, headquartersPollInterval) {
			return nil, err
		}
	}
}

func (a *app) tokenListCommand() *cobra.Command {
	var group string
	cmd := &cobra.Command{
		Use:               "list",
		Short:             "List the tokens that have not expired",
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		Long: `List the tokens that have not expired, and whether they were used. The tokens themselves are not stored.
Headquarters has those of sites and users. Each group has those of its own reporters.`,
		Example: "  fanoutctl token list\n  fanoutctl token list --group hq/guangdong/shenzhen",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := listTokens(ctx, c, group)
				if err != nil {
					return err
				}

				isBelowHeadquarters := grouppath.Parent(r.GetGroup()) != ""
				if group == "" && isBelowHeadquarters {
					fmt.Fprintln(a.stderr, "This group has only the tokens of its reporters. For those of sites and users, ask headquarters.")
				}
				return a.print(view.TokensOf(r))
			})
		},
	}

	cmd.Flags().StringVar(&group, "group", "", "list the tokens of this group's reporters instead")
	a.completeFlag(cmd, "group", a.completeGroups)
	return cmd
}

// listTokens returns the tokens that the agent's group stores. If group is set, it returns the reporter tokens
// of that group instead.
func listTokens(ctx context.Context, c *client.Client, group string) (*adminv1.TokensResponse, error) {
	r, err := client.Call(ctx, c.Tokens, &adminv1.TokensRequest{Group: group})
	if err != nil {
		return nil, err
	}

	// An older agent ignores the group in the request, and names none in its response.
	if group != "" && r.GetGroup() == "" {
		return nil, &advice.Error{
			What: "the root of headquarters is too old for --group",
			Hint: "Upgrade the agents of headquarters.",
		}
	}
	return r, nil
}

func (a *app) tokenDeleteCommand() *cobra.Command {
	var group string
	cmd := &cobra.Command{
		Use:               "delete ID",
		Short:             "Delete a token",
		Args:              argsBetween(1, 1, "the ID of a token"),
		ValidArgsFunction: cobra.NoFileCompletions,
		Long: `Delete the token with an ID from "fanoutctl token list". A site that has used it stays: see "fanoutctl member
remove". A reporter that has it can report no more.`,
		Example: "  fanoutctl token delete 3f9a01c2de",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := listTokens(ctx, c, group)
				if err != nil {
					return err
				}

				req := deleteTokenRequest(r, args[0])
				if req == nil {
					return &advice.Error{
						What: "there is no token " + args[0] + "; it may have ended",
						Hint: "For the token of a reporter, add --group. To list the tokens, run: fanoutctl token list",
					}
				}

				if _, err := client.Call(ctx, c.DeleteToken, req); err != nil {
					return err
				}
				return a.print(view.DeletedToken{SchemaVersion: view.SchemaVersion, ID: args[0]})
			})
		},
	}

	cmd.Flags().StringVar(&group, "group", "", "group of the reporter that has the token (default: that of the agent)")
	a.completeFlag(cmd, "group", a.completeGroups)
	return cmd
}

// deleteTokenRequest returns the request that deletes a token, or nil if the list has none with that ID.
func deleteTokenRequest(list *adminv1.TokensResponse, id string) *adminv1.DeleteTokenRequest {
	for _, t := range list.GetTokens() {
		if join.TokenID(t.GetKey()) == id {
			return &adminv1.DeleteTokenRequest{Key: t.GetKey(), Group: t.GetGroup()}
		}
	}
	for _, t := range list.GetReporters() {
		if join.TokenID(t.GetKey()) == id {
			return &adminv1.DeleteTokenRequest{Key: t.GetKey(), Group: list.GetGroup(), Reporter: true}
		}
	}
	return nil
}
