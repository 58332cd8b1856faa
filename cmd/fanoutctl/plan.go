package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/docs/schemas"
	"github.com/fanout-io/fanout/internal/app/settings"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func (a *app) planCommand() *cobra.Command {
	cmd := parentCommand(&cobra.Command{
		Use:   "plan",
		Short: "Manage the plans that headquarters keeps for rollouts",
		Long: `A plan defines the waves of a rollout. Headquarters can keep plans, so that promotions and releases
name one instead of bringing a file: fanoutctl promote REF --plan NAME. A rollout keeps the plan with
which it started; a change applies to the next one.`,
		Example: `  fanoutctl apply -f canary.yaml
  fanoutctl promote prod/web:2.0 --plan canary`,
	}, a.planApplyCommand(), a.planDeleteCommand())

	cmd.AddCommand(&cobra.Command{
		Use:               "list",
		Short:             "List the plans",
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		Long:              `List the plans that headquarters keeps. The JSON and YAML output has the file of each plan.`,
		Example:           "  fanoutctl plan list\n  fanoutctl plan list -o json | jq -r '.plans[] | select(.name == \"canary\") | .file'",
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				list, err := fetchPlans(ctx, c)
				if err != nil {
					return err
				}
				return a.print(view.PlansOf(list))
			})
		},
	}, a.schemaCommand("plan", "a plan", schemas.Plan))
	return cmd
}

// fetchPlans returns the plans that headquarters keeps.
func fetchPlans(ctx context.Context, c *client.Client) ([]*catalogv1.StoredPlan, error) {
	r, err := client.Call(ctx, c.Plans, &adminv1.PlansRequest{})
	return r.GetPlans(), err
}

// setPlan stores or deletes plans, and prints all plans that exist afterwards.
func (a *app) setPlan(ctx context.Context, req *adminv1.SetPlanRequest) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		r, err := client.Call(ctx, c.SetPlan, req)
		if err != nil {
			return err
		}

		a.printWarnings(r.GetWarnings())
		if r.GetUnchanged() {
			fmt.Fprintln(a.stderr, "Nothing was changed: this plan is stored already.")
		}
		return a.print(view.PlansOf(r.GetPlans()))
	})
}

func (a *app) planApplyCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "apply -f FILE",
		Short: "Store a plan at headquarters",
		Long: `Store the plan in FILE, or from stdin if FILE is "-", at headquarters. It replaces the plan of the
same name. Only administrators can do this, since others rely on the gates of a plan. Publishers can
still promote with a plan of their own.`,
		Example: "  fanoutctl plan apply -f canary.yaml",
	}
	return a.makeApplyCommand(cmd, settings.KindPlan, "plan", func(ctx context.Context, s settings.Settings) error {
		return a.setPlan(ctx, &adminv1.SetPlanRequest{File: s.Plans[0].Text, FileName: s.Plans[0].File})
	})
}

func (a *app) planDeleteCommand() *cobra.Command {
	return &cobra.Command{
		Use:               "delete NAME…",
		Short:             "Delete plans",
		Long:              `Delete plans that headquarters keeps. Rollouts that started with them continue.`,
		Example:           "  fanoutctl plan delete canary",
		Args:              argsBetween(1, unlimitedArgs, "at least one NAME"),
		ValidArgsFunction: completeSettingNames(a, fetchPlans),
		RunE: func(cmd *cobra.Command, names []string) error {
			return a.setPlan(cmd.Context(), &adminv1.SetPlanRequest{Remove: names})
		},
	}
}

// completePlanOrFile completes the names of plans, and files if no plan matches.
func (a *app) completePlanOrFile(cmd *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
	names, _ := completeSettingNames(a, fetchPlans)(cmd, nil, prefix)
	return names, cobra.ShellCompDirectiveDefault
}
