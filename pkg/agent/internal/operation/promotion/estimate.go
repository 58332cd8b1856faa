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
	return pl.Overview.Fabric(view).At(health, content.ref, rec).MissingBytes(content.bytes)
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
	// Only a group's carrier, the member that fetches over the link, uses deltas. So use the largest saving in
	// a group for all its sites.
	savings := map[string]int64{}
	for i, site := range sites {
		savings[site.GetGroup()] = max(savings[site.GetGroup()], ready[i].GetExpectedSaving())
	}
	// A site that lacks anything has at least one byte to fetch.
	bytesToFetch := func(site *adminv1.PreflightSite) int64 {
		return max(site.GetBytesMissing()-savings[site.GetGroup()], min(site.GetBytesMissing(), 1))
	}

	// Describe each group's link. Its bytes are the minimum over the members, because a group fetches only the
	// content that no member has. Its capacity is the maximum, because only the carrier has measured it.
	links := map[string]status.Link{}
	for i, site := range sites {
		link, seen := links[site.GetGroup()]
		if !seen || bytesToFetch(site) < link.Bytes {
			link.Bytes = bytesToFetch(site)
		}
		link.Capacity = max(link.Capacity, ready[i].GetRate())
		links[site.GetGroup()] = link
	}
	linkOf := func(group string) status.Link { return links[group] }

	deadlines := map[string]time.Duration{}
	for _, wave := range r.GetPlan().GetWaves() {
		deadlines[wave.GetName()] = wave.GetDeadline().AsDuration()
	}

	for _, site := range sites {
		// The route is the links that the content crosses, from the group's own link upwards. Budgets apply
		// only if content has to cross the group's link.
		ownLink := status.Link{Bytes: bytesToFetch(site), Capacity: links[site.GetGroup()].Capacity}
		route := []status.Link{ownLink}
		routeLimits := budgets.Route(nil)
		if links[site.GetGroup()].Bytes > 0 {
			route, routeLimits = status.Route(limits, site.GetGroup(), r.GetUrgent(), ownLink, linkOf)
		}

		end, known := status.Finish(now, route...)
		site.Seconds = -1 // not known
		if known {
			site.Seconds = end.Sub(now).Seconds()
		}

		// limit describes the budget that limits the transfer, or is nil. Its field Mend is the suggested fix.
		limit, isStoppedNow := routeLimits.Explain(now)
		if isStoppedNow {
			site.Checks = append(site.Checks, diagnose.Warn("budget", limit.GetSummary()+"; that time does not count for the "+
				"deadline", limit.GetMend()).Message())
			continue
		}

		deadline := deadlines[site.GetWave()]
		if limit == nil || !known || deadline <= 0 {
			continue
		}
		// The time in which a budget stops all content does not count for the deadline.
		countedTime := end.Sub(now) - routeLimits.Schedules().StoppedDuration(now, end)
		if countedTime > deadline {
			site.Checks = append(site.Checks, diagnose.Warn("budget", fmt.Sprintf("%s, which is too slow for the deadline of %v",
				limit.GetSummary(), deadline), limit.GetMend()+"; or raise the deadline in the plan").Message())
		}
	}
}
