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
	snap *catalog.Snapshot, view tree.HealthView, health *treev1.SiteHealth, item *catalogv1.RolloutItem, content itemContent,
) int64 {
	if !pl.Overview.InScope(health.GetGroup(), item.GetRepository()) {
		return 0 // nothing of it is delivered there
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
// transfer now, or makes it too slow for the deadline of the site's wave.
//
// ready[i] is the answer of sites[i], and may be nil.
func estimateTransferTimes(
	r *catalogv1.Rollout, sites []*adminv1.PreflightSite, ready []*adminv1.ReadyResponse, limits *budgets.Limits, now time.Time,
) {
	links := map[string]status.Link{}
	savings := map[string]int64{}
	for i, s := range sites { // only a carrier uses deltas
		savings[s.GetGroup()] = max(savings[s.GetGroup()], ready[i].GetExpectedSaving())
	}
	toFetch := func(s *adminv1.PreflightSite) int64 {
		return max(s.GetBytesMissing()-savings[s.GetGroup()], min(s.GetBytesMissing(), 1))
	}
	for i, s := range sites { // a group fetches only what none of its members has
		l, seen := links[s.GetGroup()]
		if !seen || toFetch(s) < l.Bytes {
			l.Bytes = toFetch(s)
		}
		l.Capacity = max(l.Capacity, ready[i].GetRate()) // only a carrier has measured it
		links[s.GetGroup()] = l
	}
	deadlines := map[string]time.Duration{}
	for _, w := range r.GetPlan().GetWaves() {
		deadlines[w.GetName()] = w.GetDeadline().AsDuration()
	}
	for _, s := range sites {
		own := status.Link{Bytes: toFetch(s), Capacity: links[s.GetGroup()].Capacity}
		route := []status.Link{own}
		limited := budgets.Route(nil)
		if links[s.GetGroup()].Bytes > 0 {
			route, limited = status.Route(limits, s.GetGroup(), r.GetUrgent(), own, func(g string) status.Link { return links[g] })
		}
		end, known := status.Finish(now, route...)
		s.Seconds = -1
		if known {
			s.Seconds = end.Sub(now).Seconds()
		}
		why, stops := limited.Explain(now)
		switch limit := deadlines[s.GetWave()]; {
		case stops:
			s.Checks = append(s.Checks, diagnose.Warn("budget", why.GetSummary()+"; that time does not count for the "+
				"deadline", why.GetMend()).Message())
		case why != nil && known && limit > 0 && end.Sub(now)-limited.Schedules().Stopped(now, end) > limit:
			s.Checks = append(s.Checks, diagnose.Warn("budget", fmt.Sprintf("%s, which is too slow for the deadline of %v",
				why.GetSummary(), limit), why.GetMend()+"; or raise the deadline in the plan").Message())
		}
	}
}
