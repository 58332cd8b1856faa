package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/docs/schemas"
	"github.com/fanout-io/fanout/internal/app/settings"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func (a *app) policyCommand() *cobra.Command {
	list := func(cmd *cobra.Command, _ []string) error {
		return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
			r, err := fetchPolicies(ctx, c)
			if err != nil {
				return err
			}
			return a.print(view.PoliciesOf(r))
		})
	}

	schema := a.schemaCommand("policy", "a policy", schemas.Policy)
	schema.Long += " A file may contain several policies, each in its\nown YAML document."

	cmd := parentCommand(&cobra.Command{
		Use:   "policy",
		Short: "Manage which repositories need a promotion",
		Long: `A policy applies to repositories by pattern. With "cascade", a push updates the tag at every site
immediately. With "staged", a push only copies the content to the sites, and "fanoutctl promote"
updates the tag. The first policy that matches a repository applies.`,
		Example: `  fanoutctl apply -f policies.yaml
  fanoutctl get policies -o yaml
  fanoutctl policy delete prod`,
	}, a.policyApplyCommand(), a.policyDeleteCommand())

	cmd.AddCommand(&cobra.Command{
		Use:               "list",
		Short:             "List the policies in order of precedence",
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE:              list,
		Long:              `List the policies. The first one that matches a repository applies.`,
		Example:           "  fanoutctl policy list\n  fanoutctl policy list -o json",
	}, schema)
	return cmd
}

// fetchPolicies returns the stored policies in order of precedence.
func fetchPolicies(ctx context.Context, c *client.Client) ([]*catalogv1.Policy, error) {
	r, err := client.Call(ctx, c.Policies, &adminv1.PoliciesRequest{})
	return r.GetPolicies(), err
}

// setPolicies changes the policies, and prints all policies that exist afterwards.
func (a *app) setPolicies(ctx context.Context, c *client.Client, req *adminv1.SetPoliciesRequest) error {
	if err := checkHeadquartersKnows(ctx, c, settings.Settings{Policies: req.GetPolicies()}); err != nil {
		return err
	}

	resp, err := client.Call(ctx, c.SetPolicies, req)
	if err != nil {
		return err
	}
	a.printWarnings(resp.GetWarnings())
	return a.print(view.PoliciesOf(resp.GetPolicies()))
}

func (a *app) policyApplyCommand() *cobra.Command {
	var prune bool
	cmd := &cobra.Command{
		Use:   "apply -f FILE",
		Short: "Create or update policies from a file",
		Long: `Create or update the policies in FILE, or from stdin if FILE is "-". A policy with an existing
name replaces that policy and keeps its position; new policies are added at the end. With --prune,
the policies in FILE replace all others, in the order of the file. Images that are already
published are not affected. The command refuses a policy that could never apply, because no
repository can match it or because earlier policies match all its repositories.`,
		Example: `  fanoutctl policy apply -f policies.yaml
  fanoutctl policy apply -f policies.yaml --prune`,
	}
	cmd.Flags().BoolVar(&prune, "prune", false, "delete all policies that are not in the file")
	return a.makeApplyCommand(cmd, settings.KindPolicy, "policies", func(ctx context.Context, s settings.Settings) error {
		return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
			return a.setPolicies(ctx, c, &adminv1.SetPoliciesRequest{Policies: s.Policies, Upsert: !prune})
		})
	})
}

func (a *app) policyDeleteCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "delete NAME…",
		Short: "Delete policies",
		Long: `Delete policies. The next policy that matches a repository then applies to it; without one, it is
delivered as with "cascade". Images that are already published are not affected.`,
		Example:           "  fanoutctl policy delete releases",
		Args:              argsBetween(1, unlimitedArgs, "at least one NAME"),
		ValidArgsFunction: completeSettingNames(a, fetchPolicies),
		RunE: func(cmd *cobra.Command, names []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				// Upsert keeps the other policies. Without it, the empty list in the request would replace
				// them.
				return a.setPolicies(ctx, c, &adminv1.SetPoliciesRequest{Upsert: true, Remove: names})
			})
		},
	}
}
