package overview

import (
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
)

// addEstimates sets when the sites of some groups have what they lack, and says which groups wait for a budget.
func (o *Overview) addEstimates(groups []*adminv1.TreeGroup, reports []*treev1.GroupHealth) {
	limits := budgets.NewLimits(o.Node.Catalog(), o.Config.Group, reports)
	now := o.Env.Now()
	links := map[string]status.Link{}
	for _, g := range groups {
		// The content of a group below may have passed already, so only a budget counts, and not the speed.
		links[g.GetGroup()] = status.Link{Bytes: g.GetBytesLeft(), Capacity: status.FastLink}
	}
	linkOf := func(group string) status.Link { return links[group] }
	for _, g := range groups {
		var routeLimits budgets.Route
		for _, m := range g.GetMembers() {
			if m.GetBytesLeft() == 0 || states.OfSite(m).Silent() {
				continue
			}
			var route []status.Link
			route, routeLimits = status.Route(limits, g.GetGroup(), false, status.Link{Bytes: m.GetBytesLeft(), Rate: m.GetRate()}, linkOf)
			if end, known := status.Finish(now, route...); known {
				m.EtaSeconds = end.Sub(now).Seconds()
				g.EtaSeconds = max(g.GetEtaSeconds(), m.GetEtaSeconds())
			}
		}
		if why, stops := routeLimits.Explain(now); stops {
			prependReason(g, why.GetSummary())
		}
	}
}

// Overdue is Lag without the time in which the schedule of a budget stopped content on its way to the site.
func (o *Overview) Overdue(h *treev1.SiteHealth) time.Duration {
	lag := o.Lag(h)
	now := o.Env.Now()
	if lag == 0 {
		return 0
	}
	route := budgets.NewLimits(o.Node.Catalog(), o.Config.Group, nil).To(h.GetGroup(), false,
		func(string) bool { return true })
	return max(lag-route.Schedules().Stopped(now.Add(-lag), now), o.recordLag(h.GetGroup(), status.FollowedRevision(h)))
}
