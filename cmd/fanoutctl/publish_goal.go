package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/cmd/fanoutctl/internal/client"
	"github.com/fanout-io/fanout/internal/rules/waitgoal"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// goalFlags are the flags that set the goal of "publish --wait": which sites, and how many of them, must have
// the image before the command returns. Without a goal, it waits for all sites.
type goalFlags struct {
	goal adminv1.WaitGoal
	// min is the value of --min: a number of sites, or a percentage.
	min string
}

func (f *goalFlags) add(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringArrayVar(&f.goal.Groups, "group", nil, "with --wait: wait only for groups that match this `PATTERN`; can be repeated")
	flags.StringVar(&f.min, "min", "", "with --wait: how many sites must have the image, such as 300 or 95%")
	flags.BoolVar(&f.goal.SkipOffline, "skip-offline", false, "with --wait: do not wait for sites that are offline, or whose registry can store nothing")
	flags.BoolVar(&f.goal.Staged, "staged", false, "with --wait: also count sites that have the content and wait for a promotion")
}

// parse returns the goal, or nil if no flag sets one.
func (f *goalFlags) parse(cmd *cobra.Command, wait bool) (*adminv1.WaitGoal, error) {
	if cmd.Flags().Changed("min") {
		if err := f.parseMin(); err != nil {
			return nil, err
		}
	}
	if isEmpty := proto.Size(&f.goal) == 0; isEmpty {
		return nil, nil
	}

	if !wait {
		return nil, wrongUsage("--group, --min, --skip-offline and --staged require --wait",
			"Add --wait. These flags only say what to wait for; the image goes to all sites that subscribe to it.")
	}
	// The minimum is valid by now, so only the patterns of --group can fail this check.
	if err := waitgoal.Check(&f.goal); err != nil {
		return nil, wrongUsage("--group: "+err.Error(), groupHint)
	}
	return &f.goal, nil
}

// parseMin puts the value of --min into the goal.
func (f *goalFlags) parseMin() error {
	number, isPercent := strings.CutSuffix(f.min, "%")
	n, err := strconv.ParseUint(number, 10, 31)
	isOver100Percent := isPercent && n > 100
	if err != nil || n == 0 || isOver100Percent {
		return wrongUsage(fmt.Sprintf("--min %q is not valid", f.min),
			"Use a number of sites, such as 300, or a whole percentage from 1% to 100%.")
	}

	if isPercent {
		f.goal.MinPercent = uint32(n)
	} else {
		f.goal.MinSites = uint32(n)
	}
	return nil
}

const groupHint = "Write the whole path of a group, such as 'hq/guangdong/**'. To list the groups, run: fanoutctl tree"

// checkGoal returns a usage error if the fabric can't meet the goal for any image: a pattern of --group
// matches no site, or --min is higher than the number of sites.
func checkGoal(ctx context.Context, c *client.Client, goal *adminv1.WaitGoal) error {
	if len(goal.GetGroups()) == 0 && goal.GetMinSites() == 0 {
		return nil
	}

	return client.ReceiveEach(ctx, client.ResponseTimeout, c.Tree, &adminv1.TreeRequest{}, func(t *adminv1.TreeResponse) error {
		sites := sitesWithRegistry(t)
		if len(sites) == 0 || !showsWholeFabric(t) {
			// The goal can't be checked. The publish itself will fail, and report the reason.
			return nil
		}

		result := waitgoal.Evaluate(goal, sites)
		switch {
		case result.Unmatched != "":
			return wrongUsage(fmt.Sprintf("--group %q matches no site; nothing was published", result.Unmatched), groupHint)
		case result.Wanted > result.Sites:
			return wrongUsage(fmt.Sprintf("--min %d is more than the %s to wait for; nothing was published", result.Wanted,
				view.Plural(result.Sites, "site")), "Use a lower number, or a percentage such as 95%.")
		}
		return nil
	})
}

// sitesWithRegistry returns an entry for each site of a tree that can store an image. An entry has only the
// site's group, which is all that checkGoal needs.
func sitesWithRegistry(t *adminv1.TreeResponse) (sites []*adminv1.SiteRef) {
	for _, g := range t.GetGroups() {
		for _, m := range g.GetMembers() {
			if m.GetRegistryType() != "none" {
				sites = append(sites, &adminv1.SiteRef{Group: g.GetGroup()})
			}
		}
	}
	return sites
}

// showsWholeFabric reports whether a tree, which must not be empty, has all sites. Only headquarters knows
// them all, and only while it has a leader.
func showsWholeFabric(t *adminv1.TreeResponse) bool {
	startsAtHeadquarters := t.GetGroups()[0].GetTier() == 0
	hasLeader := t.GetNoRoot() == ""
	return startsAtHeadquarters && hasLeader
}

// publishWaitOf converts the result of a goal for the output. Its lists are never nil, so JSON shows them as [].
func publishWaitOf(result *waitgoal.Result) *view.PublishWait {
	names := func(sites []*adminv1.SiteRef) []string {
		all := []string{}
		for _, s := range sites {
			all = append(all, s.GetSite())
		}
		return all
	}

	return &view.PublishWait{
		Met:         result.IsMet(),
		Ready:       result.Delivered,
		Wanted:      result.Wanted,
		Missing:     names(result.Missing),
		Offline:     names(result.Offline),
		OtherGroups: names(result.Outside),
		Outages:     outagesOf(result.Offline),
	}
}

// outagesOf maps each site whose registry can store nothing to the reason for that.
func outagesOf(sites []*adminv1.SiteRef) map[string]string {
	outages := map[string]string{}
	for _, s := range sites {
		if s.GetOutage() != "" {
			outages[s.GetSite()] = s.GetOutage()
		}
	}
	return outages
}

// goalVerdict returns the exit code and the error text for a wait with a goal. The code is exitOK if the goal
// is met, exitTimeout if the wait timed out while sites were still receiving the image, and otherwise
// exitPartial.
func (p publishResult) goalVerdict() (code int, text string) {
	r := p.goalResult
	if r.IsMet() {
		return exitOK, ""
	}

	text = fmt.Sprintf("published as revision %d, but ", p.lastResponse.GetRevision())
	if r.Unmatched != "" {
		return exitPartial, text + fmt.Sprintf("--group %q leaves no site: its sites are offline or don't subscribe to the image", r.Unmatched)
	}

	text += fmt.Sprintf("it is ready at %s instead of %d; ", view.Plural(r.Delivered, "site"), r.Wanted)
	missing := tallyOf(view.SitesOf(r.Missing))

	// A longer wait is futile if no online site can make progress, or if only failed sites remain.
	isWaitFutile := r.HasEnded() || missing.hasOnlyRetriesLeft()
	if errors.Is(p.err, errTimeout) && !isWaitFutile {
		return exitTimeout, "timed out: " + text + "delivery to the others continues"
	}

	leftAlone := missing.Left // These sites don't change the ref until a person or a rollout acts.
	if missing.Failed+leftAlone > 0 {
		return exitPartial, text + missing.describeUndelivered()
	}
	return exitPartial, text + "the others are offline or don't subscribe to the image"
}
