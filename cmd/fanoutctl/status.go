package main

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/advice"
	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/plan"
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
the default. Rollouts and conflicts are shown only for the whole fabric, at headquarters.`,
		Example:           "  fanoutctl status\n  fanoutctl status hq/guangdong -o json",
		Args:              args(0, 1, "at most one GROUP"),
		ValidArgsFunction: a.completeGroups,
		RunE: func(cmd *cobra.Command, args []string) error {
			return a.talk(cmd.Context(), func(ctx context.Context, c *client.Client) error {
				doc, noRoot, err := statusOf(ctx, c, strings.Join(args, ""))
				if err == nil {
					err = a.print(doc)
				}
				if err = cmp.Or(err, client.Partial(noRoot)); err == nil && !doc.Well() {
					return &exitError{code: exitPartial}
				}
				return err
			})
		},
	}
}

// statusOf asks for all that `status` shows. noRoot is set if the agent knows only about itself.
func statusOf(ctx context.Context, c *client.Client, group string) (_ view.Status, noRoot string, err error) {
	var tree view.Tree
	err = inRegion(ctx, c, &group, func() error {
		return client.Each(ctx, client.Silence, c.Tree, &adminv1.TreeRequest{Group: group}, func(r *adminv1.TreeResponse) error {
			tree, noRoot = view.TreeOf(r), r.GetNoRoot()
			return nil
		})
	})
	if err != nil {
		return view.Status{}, "", err
	}
	rollouts, conflicts, deletions := &adminv1.RolloutsResponse{}, &adminv1.ConflictsResponse{}, &adminv1.DeletionsResponse{}
	if tree.WholeFabric() {
		if rollouts, err = listRollouts(ctx, c, false); err == nil {
			conflicts, err = client.Call(ctx, c.Conflicts, &adminv1.ConflictsRequest{})
		}
		if err == nil {
			deletions, err = client.Call(ctx, c.Deletions, &adminv1.DeletionsRequest{Limit: deletionsPage})
		}
	}
	return view.StatusOf(tree, view.RolloutsOf(rollouts), view.ConflictsOf(conflicts), view.DeletionsOf(deletions)), noRoot, err
}

// inRegion calls ask. If no group is named and the user may view only one region, it names that and calls ask again.
func inRegion(ctx context.Context, c *client.Client, group *string, ask func() error) error {
	err := ask()
	if *group != "" || status.Code(err) != codes.PermissionDenied {
		return err
	}
	own, _ := accessTable(ctx, c) // such a user gets only their own bindings
	var regions []string
	for _, b := range own.GetAccess().GetBindings() {
		for _, pattern := range b.GetGroups() {
			if path := strings.TrimSuffix(pattern, "/**"); !plan.IsPattern(path) {
				regions = append(regions, path)
			}
		}
	}
	slices.Sort(regions)
	regions = slices.DeleteFunc(slices.Compact(slices.Clone(regions)), func(path string) bool {
		return slices.ContainsFunc(regions, func(above string) bool { return above != path && grouppath.Within(path, above) })
	})
	switch len(regions) {
	case 0:
		return err
	case 1:
		*group = regions[0]
		return ask()
	}
	return &advice.Problem{What: "permission denied: you may view several regions, but not all groups", Err: err,
		Hint: "Name one of them: " + view.Clean(strings.Join(regions, ", "))}
}
