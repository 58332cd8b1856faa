package main

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (a *app) describeCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "describe GROUP|SITE|REF",
		Short: "Show details of a group, a site or an image",
		Long: `Show everything that the agent's group knows about
  a group  its state, leader, position, parents, subscription and freeze; its members with their vote,
           registry, disk, certificate and version; current transfers, attached groups and rollouts
  a site   the same for one site, and each image that is not delivered, with the cause and the fix
  a ref    its record (digest, publisher, time, site, previous digest, signatures), size, platforms
           and policy, its state at each site, its conflicts and rollouts
and the latest events about it.

If a name is ambiguous, write group/NAME, site/NAME or ref/NAME. Any agent can describe what is in
its group and below, even if headquarters is unreachable.`,
		Example: `  fanoutctl describe hq/guangdong
  fanoutctl describe gd-a
  fanoutctl describe team/app:1.4
  fanoutctl describe site/gd-a -o json | jq '.pending[] | {ref, cause, mend}'`,
		Args:              argsBetween(1, 1, "one GROUP, SITE or REF"),
		ValidArgsFunction: a.completeAnyName,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				r, err := client.Call(ctx, c.Describe, &adminv1.DescribeRequest{Name: args[0]})
				if err != nil {
					return err
				}
				return a.print(view.DescribeOf(r))
			})
		},
	}
}

// completeAnyName completes the first argument with groups, sites and refs.
func (a *app) completeAnyName(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	groups, _ := a.completeGroups(cmd, args, prefix)
	sites, _ := a.completeSites(1)(cmd, args, prefix)
	refs, _ := a.completeRefs(1)(cmd, args, prefix)
	return slices.Concat(groups, sites, refs), noFiles
}
