package main

import (
	"context"
	"fmt"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/screen"
	"github.com/fanout-io/fanout/docs/schemas"
	"github.com/fanout-io/fanout/internal/app/settings"
	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func (a *app) budgetCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:   "budget",
		Short: "Manage how fast content may cross links",
		Long: `A budget is a bandwidth limit for the links of some groups, with a weekly schedule. A rate of 0
stops content; records, health, rollbacks and revocations still pass. The first budget that selects
a group applies.`,
		Example: `  fanoutctl apply -f budgets.yaml
  fanoutctl budget override hq/guangdong --rate unlimited --for 2h`,
	}, a.budgetApplyCommand(), a.budgetListCommand(), a.budgetDeleteCommand(), a.budgetOverrideCommand(),
		a.schemaCommand("budget", "a budget", schemas.Budget))
}

func (a *app) budgetListCommand() *cobra.Command {
	return &cobra.Command{
		Use:               "list",
		Short:             "List the budgets in order of precedence",
		Long:              `List the budgets with their schedules. The first one that selects a group applies.`,
		Example:           "  fanoutctl budget list\n  fanoutctl budget list -o json",
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				list, err := fetchBudgets(ctx, c)
				if err != nil {
					return err
				}
				return a.print(view.BudgetsOf(list))
			})
		},
	}
}

func (a *app) budgetDeleteCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "delete NAME…",
		Short: "Delete budgets",
		Long: `Delete budgets. The next budget that selects a group then applies to it; without one, its links
have no limit.`,
		Example:           "  fanoutctl budget delete offices",
		Args:              argsBetween(1, unlimitedArgs, "at least one NAME"),
		ValidArgsFunction: completeSettingNames(a, fetchBudgets),
		RunE: func(cmd *cobra.Command, names []string) error {
			// Upsert keeps the other budgets. Without it, the empty list in the request would replace them.
			return a.setBudgets(cmd.Context(), &adminv1.SetBudgetsRequest{Upsert: true, Remove: names})
		},
	}
}

// fetchBudgets returns the stored budgets in order of precedence.
func fetchBudgets(ctx context.Context, c *client.Client) ([]*catalogv1.Budget, error) {
	r, err := client.Call(ctx, c.Budgets, &adminv1.BudgetsRequest{})
	return r.GetBudgets(), err
}

// setBudgets changes the budgets, and prints all budgets that exist afterwards.
func (a *app) setBudgets(ctx context.Context, req *adminv1.SetBudgetsRequest) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		r, err := client.Call(ctx, c.SetBudgets, req)
		if err != nil {
			return err
		}
		a.printWarnings(r.GetWarnings())
		return a.print(view.BudgetsOf(r.GetBudgets()))
	})
}

func (a *app) budgetApplyCommand() *cobra.Command {
	var prune bool
	cmd := &cobra.Command{
		Use:   "apply -f FILE",
		Short: "Create or update budgets from a file",
		Long: `Create or update the budgets in FILE, or from stdin if FILE is "-". A budget with an existing
name replaces that budget and keeps its position; new budgets are added at the end. With --prune,
the budgets in FILE replace all others, in the order of the file. They also apply to transfers
that are running. The command refuses a budget that could never apply.`,
		Example: `  fanoutctl budget apply -f budgets.yaml
  fanoutctl budget apply -f budgets.yaml --prune`,
	}
	cmd.Flags().BoolVar(&prune, "prune", false, "delete all budgets that are not in the file")
	return a.makeApplyCommand(cmd, settings.KindBudget, "budgets", func(ctx context.Context, s settings.Settings) error {
		return a.setBudgets(ctx, &adminv1.SetBudgetsRequest{Budgets: s.Budgets, Upsert: !prune})
	})
}

func (a *app) budgetOverrideCommand() *cobra.Command {
	var rate, reason string
	var period time.Duration
	var end bool
	cmd := &cobra.Command{
		Use:   "override GROUP --rate RATE --for DURATION",
		Short: "Change the rate of a group's link for a limited time",
		Long: `Replace the schedule of the link from the parent to GROUP by one rate, for at most 168h. RATE is a
rate such as 10Mbps, 0 to stop content, or unlimited. The parent's total for its children and
limits.download still apply.

Run the command at an agent of GROUP or of a group above it. It works while headquarters is
unreachable.`,
		Example: `  fanoutctl budget override hq/guangdong --rate unlimited --for 2h --reason "new servers"
  fanoutctl budget override hq/guangdong --end`,
		Args:              argsBetween(1, 1, "one GROUP"),
		ValidArgsFunction: a.completeGroups,
		RunE: func(cmd *cobra.Command, args []string) error {
			group := args[0]
			if end {
				if rate != "" || period != 0 {
					return wrongUsage("--end can't be combined with --rate or --for", "")
				}
				return a.setRateOverride(cmd.Context(), group, nil /* override */)
			}

			override, err := parseRateOverride(rate, period, reason)
			if err != nil {
				return err
			}
			return a.setRateOverride(cmd.Context(), group, override)
		},
	}

	cmd.Flags().StringVar(&rate, "rate", "", "rate such as 10Mbps, 0 to stop content, or unlimited")
	durationFlag(cmd.Flags(), &period, "for", "how long the rate applies, such as 2h")
	cmd.Flags().StringVar(&reason, "reason", "", "reason for the override")
	cmd.Flags().BoolVar(&end, "end", false, "end the override, so that the budget applies again")
	return cmd
}

// parseRateOverride checks the values of --rate and --for, and returns an override that starts now.
func parseRateOverride(rate string, period time.Duration, reason string) (*catalogv1.RateOverride, error) {
	if rate == "" || period == 0 {
		return nil, wrongUsage("an override needs --rate and --for", "To end one, use --end.")
	}
	bitsPerSecond, err := budget.ParseRate(rate)
	if err != nil {
		return nil, wrongUsage("--rate "+err.Error(), "")
	}
	if period < time.Second || period > catalog.MaxRateOverride {
		return nil, wrongUsage(fmt.Sprintf("--for %v is not between 1s and %.0fh", period, catalog.MaxRateOverride.Hours()),
			"For a longer time, change the budget at headquarters.")
	}

	return &catalogv1.RateOverride{
		Rate:   bitsPerSecond,
		Reason: reason,
		Until:  timestamppb.New(time.Now().Add(period)),
	}, nil
}

// setRateOverride sets the override for the link of group, and prints the result. A nil override ends the
// current one.
func (a *app) setRateOverride(ctx context.Context, group string, override *catalogv1.RateOverride) error {
	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		r, err := client.Call(ctx, c.OverrideRate, &adminv1.OverrideRateRequest{Group: group, Override: override})
		if err != nil {
			return err
		}
		return a.print(view.BudgetOverrideOf(r))
	})
}

// printWarnings prints each warning on its own line on stderr.
func (a *app) printWarnings(warnings []string) {
	for _, w := range warnings {
		fmt.Fprintln(a.stderr, "Warning: "+screen.Clean(w))
	}
}
