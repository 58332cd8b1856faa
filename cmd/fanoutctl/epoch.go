package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) epochCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:   "epoch",
		Short: "Accept the catalog of a new headquarters",
		Long: `An epoch is one history of headquarters' catalog. A group doesn't follow an epoch that doesn't
continue the one it has, until a restored headquarters has signed that, or an operator accepts it.`,
		Example: `  fanoutctl epoch accept`,
	}, a.epochAcceptCommand())
}

func (a *app) epochAcceptCommand() *cobra.Command {
	req := &adminv1.AcceptEpochRequest{}
	cmd := &cobra.Command{
		Use:   "accept [EPOCH]",
		Short: "Let the agent's group follow its parent's current catalog",
		Long: `Let the agent's group follow the current catalog of its parent, or EPOCH, although that catalog
doesn't continue the one that the group has ("foreign epoch" in "fanoutctl tree"). The group
receives the new catalog, and replaces its own. Groups further down must accept the epoch themselves.
With signed records, groups follow a restored headquarters without this command.

The group keeps the tags and settings that are newer than the backup of headquarters, unless you add
--move-back. You can also add that later. Tags that are not in the new catalog stay in any case.

The command says what the group loses in any case; "fanoutctl doctor" shows that beforehand. What
--move-back would give up is listed by "fanoutctl status" once the group follows.

To withdraw an acceptance, accept the epoch that the group already has.`,
		Example:           `  fanoutctl --server gd-a:7400 epoch accept`,
		Args:              argsBetween(0, 1, "at most one EPOCH"),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 {
				req.Epoch = args[0]
			}
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := client.Call(ctx, c.AcceptEpoch, req)
				if err != nil {
					return err
				}
				return a.print(view.AcceptedOf(r))
			})
		},
	}

	cmd.Flags().BoolVar(&req.MoveBack, "move-back", false, "give up the tags and settings that are newer than the backup of headquarters")
	return cmd
}
