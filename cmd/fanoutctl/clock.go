package main

import (
	"context"

	"github.com/spf13/cobra"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
)

func (a *app) clockCommand() *cobra.Command {
	return parentCommand(&cobra.Command{
		Use:   "clock",
		Short: "Confirm the clock of an agent's machine",
		Long: `An agent does not believe a clock that has jumped, or that says that the machine was off for more
than five minutes. Usually other agents confirm the time within seconds.`,
		Example: `  fanoutctl clock accept`,
	}, &cobra.Command{
		Use:   "accept",
		Short: "Tell the agent that the clock of its machine is right",
		Long: `Tell the agent that the clock of its machine is right, when "fanoutctl tree" says that no other
agent has confirmed it. Check the date on that machine first. If it is too late, pins, holds and
rollbacks end too early, and headquarters issues certificates that nobody accepts.

The command affects only the agent that it calls. Other agents then learn the time from that one.`,
		Example:           `  fanoutctl --server hq-a:7400 clock accept`,
		Args:              argsBetween(0, 0, "no arguments"),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := client.Call(ctx, c.AcceptClock, &adminv1.AcceptClockRequest{})
				if err != nil {
					return err
				}
				return a.print(view.AcceptedClockOf(r))
			})
		},
	})
}
