package overview

import (
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
)

// addEstimates sets, for the given groups and their members, the estimated time until the missing content has
// arrived. If a bandwidth budget stops the content of a group, it adds that to the group's reason.
func (o *Overview) addEstimates(groups []*adminv1.TreeGroup, reports []*treev1.GroupHealth) {
	limits := budgets.NewLimits(o.Node.Catalog(), o.Config.Group, reports)
	now := o.Env.Now()

	// Describe the link of each group, for the estimates of the groups below it. Their content may have
	// crossed this link already. So treat the link as fast, and let only a budget delay the content.
	links := map[string]status.Link{}
	for _, g := range groups {
		links[g.GetGroup()] = status.Link{Bytes: g.GetBytesLeft(), Capacity: status.FastLink}
	}
	linkOf := func(group string) status.Link { return links[group] }

	for _, g := range groups {
		budgetsOnWay := estimateGroup(g, limits, linkOf, now)
		if why, stops := budgetsOnWay.Explain(now); stops {
			prependReason(g, why.GetSummary())
		}
	}
}

// estimateGroup sets the estimate of each member that answers and lacks content. The group gets the longest of
// them. It returns the budgets that limit the content on its way to the group, or none if no such member exists.
func estimateGroup(
	g *adminv1.TreeGroup, limits *budgets.Limits, linkOf func(group string) status.Link, now time.Time,
) (budgetsOnWay budgets.Route) {
	for _, m := range g.GetMembers() {
		if m.GetBytesLeft() == 0 || states.OfSite(m).IsSilent() {
			continue
		}

		// The estimate is for content that is not urgent, so all budgets apply.
		ownLink := status.Link{Bytes: m.GetBytesLeft(), Rate: m.GetRate()}
		links, memberBudgets := status.Route(limits, g.GetGroup(), false /* urgent */, ownLink, linkOf)
		budgetsOnWay = memberBudgets // the same for all members

		if end, known := status.Finish(now, links...); known {
			m.EtaSeconds = end.Sub(now).Seconds()
			g.EtaSeconds = max(g.GetEtaSeconds(), m.GetEtaSeconds())
		}
	}
	return budgetsOnWay
}

// Overdue returns how long a site has waited for its oldest missing record or pending ref. Unlike Lag, it does
// not count the time in which the schedule of a budget stopped the content. The result is never less than the
// time for which the site has lacked a record.
func (o *Overview) Overdue(h *treev1.SiteHealth) time.Duration {
	lag := o.Lag(h)
	now := o.Env.Now()
	if lag == 0 {
		return 0
	}

	// Assume that the content is not urgent, and has to cross every link down to the site.
	lacksContent := func(string) bool { return true }
	limits := budgets.NewLimits(o.Node.Catalog(), o.Config.Group, nil /* reports */)
	route := limits.To(h.GetGroup(), false /* urgent */, lacksContent)
	stopped := route.Schedules().StoppedDuration(now.Add(-lag), now)

	// A budget stops only content, so it does not excuse a missing record.
	recordLag := o.recordLag(h.GetGroup(), status.FollowedRevision(h))
	return max(lag-stopped, recordLag)
}
