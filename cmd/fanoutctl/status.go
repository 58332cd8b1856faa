package main

import (
	"context"
	"strings"

	"github.com/spf13/cobra"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/pkg/view"
)

func (a *app) statusCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "status [GROUP]",
		Short: "Show whether all is well, and what to do if not",
		Long: `Show what waits for a person, what is unhealthy, the active rollouts and the backlog, each with the
command to run next. The exit code is 0 only if nothing waits for a person and all sites are healthy,
as in "fanoutctl tree --unhealthy". Otherwise it is 3, or 1 if the agent's group has no leader.

With GROUP, show only that group and those below it. If you may view only your own region, that is
the default. Only headquarters shows rollouts, and it shows conflicts only for the whole fabric.`,
		Example:           "  fanoutctl status\n  fanoutctl status hq/guangdong -o json",
		Args:              argsBetween(0, 1, "at most one GROUP"),
		ValidArgsFunction: a.completeGroups,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.withClient(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				group := strings.Join(args, "") // There is at most one argument.
				doc, noLeaderReason, err := fetchStatus(ctx, c, group)
				if err != nil {
					return err
				}
				if err := a.print(doc); err != nil {
					return err
				}

				if err := client.PartialAnswerError(noLeaderReason); err != nil {
					return err
				}
				if !doc.Well() {
					return &exitError{code: exitPartial}
				}
				return nil
			})
		},
	}
}

// fetchStatus fetches everything that "status" prints for a group and the groups below it. If group is empty, it
// covers all groups that the user may view. noLeaderReason is set if the agent's group has no leader. The
// agent can then report only on itself.
func fetchStatus(ctx context.Context, c *client.Client, group string) (_ view.Status, noLeaderReason string, err error) {
	var tree view.Tree
	// If group is empty and the user may view only one region, retryInRegion sets group to that region.
	err = retryInRegion(ctx, c, &group, func() error {
		return client.ReceiveEach(ctx, client.ResponseTimeout, c.Tree, &adminv1.TreeRequest{Group: group}, func(r *adminv1.TreeResponse) error {
			tree = view.TreeOf(r)
			noLeaderReason = r.GetNoRoot()
			return nil
		})
	})
	if err != nil {
		return view.Status{}, "", err
	}

	if tree.WholeFabric() {
		doc, err := fetchFabricStatus(ctx, c, tree)
		return doc, noLeaderReason, err
	}

	// The tree has only a part of the fabric. If that is a region, its rollouts are shown too.
	rollouts := &adminv1.RolloutsResponse{}
	hasLeader := noLeaderReason == ""
	isRegion := group != "" && len(tree.Groups) > 0
	if hasLeader && isRegion {
		topGroup := tree.Groups[0].Group
		if rollouts, err = rolloutsInRegion(ctx, c, topGroup); err != nil {
			return view.Status{}, "", err
		}
	}

	noConflicts := view.ConflictsOf(&adminv1.ConflictsResponse{})
	noDeletions := view.DeletionsOf(&adminv1.DeletionsResponse{})
	return view.StatusOf(tree, view.RolloutsOf(rollouts), noConflicts, noDeletions), noLeaderReason, nil
}

// fetchFabricStatus returns the status for a tree that has the whole fabric. Only this status has the conflicts
// and the deletions.
func fetchFabricStatus(ctx context.Context, c *client.Client, tree view.Tree) (view.Status, error) {
	rollouts, err := listRollouts(ctx, c, false /* archived */)
	if err != nil {
		return view.Status{}, err
	}
	conflicts, err := client.Call(ctx, c.Conflicts, &adminv1.ConflictsRequest{})
	if err != nil {
		return view.Status{}, err
	}
	deletions, err := client.Call(ctx, c.Deletions, &adminv1.DeletionsRequest{Limit: deletionsPageSize})
	if err != nil {
		return view.Status{}, err
	}
	return view.StatusOf(tree, view.RolloutsOf(rollouts), view.ConflictsOf(conflicts), view.DeletionsOf(deletions)), nil
}
