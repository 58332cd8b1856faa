package promotion

import (
	"fmt"
	"slices"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/diagnose"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree"
)

// missingBytes returns how many bytes of an item a site lacks, as far as headquarters knows.
func (pl *Planner) missingBytes(
	snap *catalog.Snapshot, view tree.HealthView, health *treev1.SiteHealth, item *catalogv1.RolloutItem,
	content itemContent,
) int64 {
	if !pl.Overview.Subscribes(health.GetGroup(), item.GetRepository()) {
		return 0 // the site's group does not subscribe to the repository
	}

	// Sites fetch only the images of a record. If the item's image is not among them, all of it counts as
	// missing.
	rec, _ := snap.Get(content.ref)
	isItem := func(t catalog.Target) bool { return t.Descriptor.GetDigest() == item.GetTarget().GetDigest() }
	if !slices.ContainsFunc(catalog.Content(rec), isItem) {
		return content.bytes
	}
	stateAtSite := pl.Overview.Fabric(view).At(health, content.ref, rec)
	return stateAtSite.MissingBytes(content.bytes)
}

// estimateTransferTimes sets the field Seconds of each site to the time that the site needs to fetch its
// missing content, or to -1 if that is not known. It adds a warning to a site's checks if a budget stops the
// transfer now, or makes the transfer too slow for the deadline of the site's wave.
//
// ready[i] is the answer of sites[i] to the readiness check, or nil if the site has not answered. It has the
// measured rate of the link, and the bytes that deltas should save.
func estimateTransferTimes(
	r *catalogv1.Rollout, sites []*adminv1.PreflightSite, ready []*adminv1.ReadyResponse, limits *budgets.Limits,
	now time.Time,
) {
	savings := savingsByGroup(sites, ready)
	links := linksByGroup(sites, ready, savings)
	linkOf := func(group string) status.Link { return links[group] }

	deadlines := map[string]time.Duration{}
	for _, wave := range r.GetPlan().GetWaves() {
		deadlines[wave.GetName()] = wave.GetDeadline().AsDuration()
	}

	for _, site := range sites {
		// The route is the links that the content crosses, from the group's own link upwards.
		groupLink := links[site.GetGroup()]
		ownLink := status.Link{Bytes: bytesToFetch(site, savings), Capacity: groupLink.Capacity}
		route := []status.Link{ownLink}
		var routeLimits budgets.Route
		// If another member has all content, nothing comes from above, and no budget applies.
		if groupLink.Bytes > 0 {
			route, routeLimits = status.Route(limits, site.GetGroup(), r.GetUrgent(), ownLink, linkOf)
		}

		end, isEndKnown := status.Finish(now, route...)
		site.Seconds = -1
		if isEndKnown {
			site.Seconds = end.Sub(now).Seconds()
		}

		// budget describes the budget that limits the transfer, or is nil. Its field Mend is the suggested fix.
		budget, isStoppedNow := routeLimits.Explain(now)
		deadline := deadlines[site.GetWave()]
		switch {
		case isStoppedNow:
			addBudgetWarning(site, budget.GetSummary()+"; that time does not count for the deadline", budget.GetMend())
		case budget != nil && isEndKnown && missesDeadline(routeLimits, now, end, deadline):
			summary := fmt.Sprintf("%s, which is too slow for the deadline of %v", budget.GetSummary(), deadline)
			addBudgetWarning(site, summary, budget.GetMend()+"; or raise the deadline in the plan")
		}
	}
}

// savingsByGroup returns how many bytes deltas should save in each group. Only a group's carrier, the member
// that fetches over the link, uses deltas. So the largest saving of any member counts for the whole group.
func savingsByGroup(sites []*adminv1.PreflightSite, ready []*adminv1.ReadyResponse) map[string]int64 {
	savings := map[string]int64{}
	for i, site := range sites {
		savings[site.GetGroup()] = max(savings[site.GetGroup()], ready[i].GetExpectedSaving())
	}
	return savings
}

// bytesToFetch returns the bytes that a site lacks, less the saving of its group.
func bytesToFetch(site *adminv1.PreflightSite, savings map[string]int64) int64 {
	atLeast := min(site.GetBytesMissing(), 1) // a site that lacks anything must fetch something
	return max(site.GetBytesMissing()-savings[site.GetGroup()], atLeast)
}

// linksByGroup describes each group's link to its parent. The bytes are the minimum over the members, because a
// group fetches only the content that no member has. The capacity is the maximum, because only the carrier has
// measured it.
func linksByGroup(
	sites []*adminv1.PreflightSite, ready []*adminv1.ReadyResponse, savings map[string]int64,
) map[string]status.Link {
	links := map[string]status.Link{}
	for i, site := range sites {
		link, seen := links[site.GetGroup()]
		if bytes := bytesToFetch(site, savings); !seen || bytes < link.Bytes {
			link.Bytes = bytes
		}
		link.Capacity = max(link.Capacity, ready[i].GetRate())
		links[site.GetGroup()] = link
	}
	return links
}

// missesDeadline reports whether a transfer from start to end takes longer than a wave's deadline, if there is
// one. The time in which a budget stops all content does not count.
func missesDeadline(routeLimits budgets.Route, start, end time.Time, deadline time.Duration) bool {
	if deadline <= 0 {
		return false
	}
	stopped := routeLimits.Schedules().StoppedDuration(start, end)
	return end.Sub(start)-stopped > deadline
}

func addBudgetWarning(site *adminv1.PreflightSite, summary, fix string) {
	site.Checks = append(site.Checks, diagnose.Warn("budget", summary, fix).Message())
}
