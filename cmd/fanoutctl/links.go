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

// linksInterval is how often --watch requests the state of the links. It is long because each request itself
// crosses these links.
const linksInterval = 30 * time.Second

func (a *app) linksCommand() *cobra.Command {
	var watch bool
	cmd := &cobra.Command{
		Use:   "links [GROUP]",
		Short: "Show the rate, budget, backlog and bytes of each link",
		Long: `Show the link of each group to its parent. With GROUP, show that group's link in detail, and the
links below it.

RATE is what arrives now, and BUDGET what may arrive: the lower of the budget and limits.download.
"closed" lets no content pass. NEXT is the next change of that limit. BACKLOG is the content that
the group lacks, and NOTE splits it by class. ETA follows the schedule of the budget. TODAY,
MONTH and LAST MONTH count both directions, in the time zone of the budget. LAST MONTH is empty if
that month is not known in full. SAVED is what deltas kept off the link.

The agents are asked now. A group that doesn't answer is listed with its budget and the reason.`,
		Example: `  fanoutctl links
  fanoutctl links hq/guangdong
  fanoutctl links -o json | jq '.links[] | {group, bytesLastMonth}'`,
		Args:              argsBetween(0, 1, "at most one GROUP"),
		ValidArgsFunction: a.completeGroups,
		RunE: func(cmd *cobra.Command, args []string) error {
			req := &adminv1.LinksRequest{}
			if len(args) > 0 {
				req.Group = args[0]
				// The detailed view also needs the samples of the last day.
				req.Day = true
			}

			return a.streamDocuments(cmd.Context(), watch, func(ctx context.Context, c *client.Client, show func(document) error) error {
				for {
					r, err := callInRegion(ctx, c, c.Links, req, &req.Group)
					if err != nil {
						return err
					}
					if err := show(view.LinksOf(r)); err != nil {
						return err
					}

					if !watch {
						return nil
					}
					if err := wait.For(ctx, linksInterval); err != nil {
						return err
					}
				}
			})
		},
	}

	cmd.Flags().BoolVarP(&watch, "watch", "w", false, "update the output every 30 seconds")
	return cmd
}
