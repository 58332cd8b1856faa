package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/advice"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/join"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) tokenCommand() *cobra.Command {
	return parent(&cobra.Command{
		Use:   "token",
		Short: "Let new sites join",
		Long: `Let new sites join the fabric. Headquarters needs an authority for that: see authority.dir in its
configuration.`,
		Example: `  fanoutctl token create --group hq/guangdong --site gd-a
  fanoutctl token list`,
	}, a.tokenCreateCommand(), a.tokenListCommand(), a.tokenDeleteCommand())
}

func (a *app) tokenCreateCommand() *cobra.Command {
	var ttl days
	req := &adminv1.CreateTokenRequest{}
	cmd := &cobra.Command{
		Use:   "create --group GROUP --site SITE",
		Short: "Print the command with which a new site joins",
		Long: `Print one line to run on the machine of the new site. The token in it works once, and only for this site.
The group may be new. If it exists, the site becomes another member of it.

A site that lost its disk, or whose certificate was revoked, joins again in the same way.`,
		Example: `  fanoutctl token create --group hq/guangdong --site gd-a
  ssh gd-a.example.com "$(fanoutctl token create --group hq/guangdong --site gd-a --ttl 1h)"`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			token := join.NewToken()
			req.Key = token.Key()
			if ttl != 0 {
				req.Valid = durationpb.New(time.Duration(ttl))
			}
			return a.talk(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := a.createToken(ctx, c, req)
				if err != nil {
					return err
				}
				return a.print(view.NewTokenOf(r, string(token)))
			})
		},
	}
	cmd.Flags().StringVar(&req.Group, "group", "", "path of the site's group, such as hq/guangdong (required)")
	cmd.Flags().StringVar(&req.Site, "site", "", "name of the site (required)")
	cmd.Flags().Var(&ttl, "ttl", "how long the token can be used, such as 2d or 1h (default 24h)")
	require(cmd, "group", "site")
	a.completeFlag(cmd, "group", a.completeGroups)
	return cmd
}

// startTime is how long an agent may take to start and to have a root.
const startTime = 10 * time.Second

// createToken creates a token. Headquarters was often started a moment before, so it gets some time to answer.
func (a *app) createToken(ctx context.Context, c *client.Client, req *adminv1.CreateTokenRequest) (*adminv1.CreateTokenResponse, error) {
	began, said := time.Now(), false
	for {
		r, err := client.Call(ctx, c.CreateToken, req)
		if !client.Lost(err) || time.Since(began) > startTime {
			return r, err
		}
		if !said {
			said = true
			fmt.Fprintf(a.stderr, "Waiting for headquarters to start: %v\n", c.Explain(err))
		}
		if wait.For(ctx, startTime/50) != nil {
			return nil, err
		}
	}
}

func (a *app) tokenListCommand() *cobra.Command {
	return &cobra.Command{
		Use: "list", Short: "List the tokens that have not ended", Args: noArgs, ValidArgsFunction: cobra.NoFileCompletions,
		Long:    "List the tokens that have not expired, and whether they were used. The tokens themselves are not stored.",
		Example: "  fanoutctl token list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.talk(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := listTokens(ctx, c)
				if err != nil {
					return err
				}
				return a.print(view.TokensOf(r))
			})
		},
	}
}

func listTokens(ctx context.Context, c *client.Client) (*adminv1.TokensResponse, error) {
	return client.Call(ctx, c.Tokens, &adminv1.TokensRequest{})
}

func (a *app) tokenDeleteCommand() *cobra.Command {
	return &cobra.Command{
		Use: "delete ID", Short: "Delete a token", Args: args(1, 1, "the ID of a token"), ValidArgsFunction: cobra.NoFileCompletions,
		Long: `Delete the token with an ID from "fanoutctl token list". A site that has used it stays: see "fanoutctl member
remove".`,
		Example: "  fanoutctl token delete 3f9a01c2de",
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.talk(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := listTokens(ctx, c)
				if err != nil {
					return err
				}
				for _, t := range r.GetTokens() {
					if join.TokenID(t.GetKey()) != args[0] {
						continue
					}
					req := &adminv1.DeleteTokenRequest{Key: t.GetKey(), Group: t.GetGroup()}
					if _, err := client.Call(ctx, c.DeleteToken, req); err != nil {
						return err
					}
					return a.print(view.DeletedToken{SchemaVersion: view.SchemaVersion, ID: args[0]})
				}
				return &advice.Problem{What: "there is no token " + args[0] + "; it may have ended", Hint: "To list the tokens, run: fanoutctl token list"}
			})
		},
	}
}
