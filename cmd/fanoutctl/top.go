package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// topInterval is the time between two updates of the table of transfers.
const topInterval = time.Second

func (a *app) topCommand() *cobra.Command {
	var watch bool
	cmd := &cobra.Command{
		Use:   "top",
		Short: "Show the blobs that are being transferred now",
		Long: `Show the blobs that the agent's group and the groups below it are receiving now, with their
source, destination and speed, and the total of each link. At most 100 blobs are listed for each
agent, and agents that didn't answer are named.

On a terminal the table is updated every second until Ctrl-C. Otherwise the command prints it
once, unless you use --watch.`,
		Example: `  fanoutctl top
  fanoutctl top --watch=false
  fanoutctl top -o json | jq '.links[] | {from, to, rate}'`,
		Args:              noArgs,
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			repeat := watch
			if !cmd.Flags().Changed("watch") {
				repeat = a.stdoutCaps.Terminal && a.flags.output == "table"
			}
			return a.streamDocuments(cmd.Context(), repeat, func(ctx context.Context, c *client.Client, show func(document) error) error {
				return a.top(ctx, c, repeat, show)
			})
		},
	}

	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "update the output every second (default on a terminal)")
	return cmd
}

// top calls show with the current transfers. If repeat is true, it does so every topInterval until ctx ends.
func (a *app) top(ctx context.Context, c *client.Client, repeat bool, show func(document) error) error {
	for {
		r, err := client.Call(ctx, c.Top, &adminv1.TopRequest{})
		if err != nil {
			return err
		}
		if err := show(view.TopOf(r)); err != nil || !repeat {
			return err
		}

		if err := wait.For(ctx, topInterval); err != nil {
			return err
		}
	}
}
