package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) groupCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:     "group",
		Short:   "Manage groups",
		Long:    `Manage whole groups. To add or remove members of a group, use "fanoutctl member".`,
		Example: `  fanoutctl group forget hq/guangdong/shenzhen`,
	}, a.groupForgetCommand())
}

func (a *app) groupForgetCommand() *cobra.Command {
	var yes bool
	cmd := &cobra.Command{
		Use:   "forget GROUP",
		Short: "Remove a group that no longer exists",
		Long: `Remove GROUP and the groups below it from the catalog. Headquarters and the groups in between
remember every group that was ever attached: until it is removed, it is shown as unreachable,
rollouts wait for it, and deletions are kept on record for it. Rollouts that still wait for the
group skip it, unless it is their last canary: that needs "fanoutctl rollout skip". Its registries
keep their content.

The command fails if one of the groups is attached.

If headquarters issues certificates, the command also revokes those of the groups' sites. Such a
site returns only with a new token, or after "fanoutctl ca unrevoke site SITE --group GROUP".
Otherwise a group that comes back is added as a new group, unless you run "fanoutctl ca revoke".

Run the command at an agent of headquarters. On a terminal it lists the groups and asks for
confirmation; in a script, use --yes.`,
		Example: `  fanoutctl group forget hq/guangdong/shenzhen
  fanoutctl group forget hq/hunan --yes`,
		Args:              argsBetween(1, 1, "one GROUP"),
		ValidArgsFunction: a.completeGroups,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.forgetGroup(cmd.Context(), args[0], yes)
		},
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	return cmd
}

// forgetGroup removes a group and the groups below it from the catalog. Unless yes is set, it first lists them
// and asks for confirmation.
func (a *app) forgetGroup(ctx context.Context, group string, yes bool) error {
	if !yes && !a.canAsk {
		return wrongUsage("confirmation is required, but this is not a terminal", "To remove the group without confirmation, use --yes.")
	}

	return a.withClient(ctx, func(ctx context.Context, c *client.Client) error {
		forget := func(dryRun bool) (view.ForgottenGroups, error) {
			r, err := client.Call(ctx, c.ForgetGroup, &adminv1.ForgetGroupRequest{Group: group, DryRun: dryRun})
			return view.ForgottenOf(r, dryRun), err
		}

		if !yes {
			preview, err := forget(true /* dryRun */)
			if err != nil {
				return err
			}
			if _, err := fmt.Fprint(a.stderr, a.textOf(preview, a.stderrCaps)); err != nil {
				return err
			}
			if err := a.confirm(ctx, "Remove these groups?", "nothing was removed"); err != nil {
				return err
			}
		}

		doc, err := forget(false /* dryRun */)
		if err != nil {
			return err
		}
		return a.print(doc)
	})
}
