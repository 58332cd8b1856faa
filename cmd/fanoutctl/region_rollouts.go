package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/view"
)

// regionalRollouts is the document of "rollout list" at an agent below headquarters. Such an agent has the
// state of each group in its region, which is its own group and those below it. It lacks the phases and waves
// of a rollout.
type regionalRollouts []*adminv1.RegionalRollout

// listRegionalRollouts asks an agent below headquarters for the recent rollouts in its region.
func listRegionalRollouts(ctx context.Context, c *client.Client) (regionalRollouts, error) {
	r, err := client.ReceiveOne(ctx, c.Rollouts, &adminv1.RolloutsRequest{Regional: true})
	return r.GetRegional(), err
}

// Text returns a table with a row for each rollout.
func (d regionalRollouts) Text(view.Style) string {
	const footer = "An agent of headquarters also shows phases, waves and earlier rollouts.\n"
	if len(d) == 0 {
		return "No recent rollout concerns this region. " + footer
	}

	var text strings.Builder
	table := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "ID\tREFS\tVERSION\tGROUPS")
	for _, rollout := range d {
		var refs []string
		version := "" // the first version that a ref names
		for _, ref := range rollout.GetRefs() {
			refs = append(refs, ref.GetRef())
			version = cmp.Or(version, ref.GetVersion())
		}

		fmt.Fprintf(table, "%s\t%s\t%s\t%s\n",
			view.Clean(rollout.GetId()), view.Clean(phrase.List(refs, 1)), view.Clean(version), countGroupsByState(rollout))
	}

	_ = table.Flush() // Writing to a strings.Builder never fails.
	return text.String() + "\n" + footer
}

// countGroupsByState returns a text that says how many groups of a rollout are in each state.
func countGroupsByState(rollout *adminv1.RegionalRollout) string {
	counts := map[string]int{}
	for _, state := range rollout.Groups {
		counts[state]++
	}

	var parts []string
	for _, state := range slices.Sorted(maps.Keys(counts)) {
		parts = append(parts, fmt.Sprintf("%d %s", counts[state], view.Clean(state)))
	}
	return strings.Join(parts, ", ")
}

// rolloutsInRegion returns the rollouts that include a group of a region. It returns nil and no error if the
// agent can't list rollouts, because it is below headquarters or is too old to answer a regional user.
func rolloutsInRegion(ctx context.Context, c *client.Client, region string) (*adminv1.RolloutsResponse, error) {
	all, err := listRollouts(ctx, c, false /* archived */)
	if code := status.Code(err); code == codes.FailedPrecondition || code == codes.PermissionDenied {
		return nil, nil
	}

	// After any other error, all has the rollouts that have arrived so far. They are returned with the error.
	isInside := func(g *catalogv1.RolloutGroup) bool { return grouppath.Within(g.GetGroup(), region) }
	all.Rollouts = slices.DeleteFunc(all.Rollouts, func(r *catalogv1.Rollout) bool {
		return !slices.ContainsFunc(r.GetGroups(), isInside)
	})
	return all, err
}
