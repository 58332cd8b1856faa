package overview

import (
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/budgets"
)

// addBudgets corrects the estimates of sites whose content a budget limits, and says which ones wait for it.
func (o *Overview) addBudgets(groups []*adminv1.TreeGroup, reports []*treev1.GroupHealth) {
	limits, now := budgets.NewLimits(o.Node.Catalog(), o.Config.Group, reports), time.Now()
	lacks := map[string]bool{}
	for _, g := range groups {
		lacks[g.GetGroup()] = g.GetBytesLeft() > 0
	}
	for _, g := range groups {
		if !lacks[g.GetGroup()] {
			continue
		}
		route := limits.To(g.GetGroup(), false, func(group string) bool { return lacks[group] })
		if len(route) == 0 {
			continue
		}
		all := route.Schedules()
		g.EtaSeconds = 0
		for _, m := range g.GetMembers() {
			capacity := int64(budgets.FastLink)
			if rate := 8 * m.GetRate(); rate > 0 && (all.At(now) < 0 || rate < all.At(now)/2) {
				capacity = rate // the link itself is the limit
			}
			m.EtaSeconds = 0
			if end, ok := all.Finish(now, m.GetBytesLeft(), capacity); ok && (all.At(now) >= 0 || m.GetRate() > 0) {
				m.EtaSeconds = end.Sub(now).Seconds()
			}
			g.EtaSeconds = max(g.GetEtaSeconds(), m.GetEtaSeconds())
		}
		if why, stops := route.Explain(now); stops {
			g.Reason = strings.TrimSuffix(why.GetSummary()+"; "+g.GetReason(), "; ")
		}
	}
}

// Overdue is Lag without the time in which the schedule of a budget stopped content on its way to the site.
func (o *Overview) Overdue(h *treev1.SiteHealth) time.Duration {
	lag, now := o.Lag(h), time.Now()
	if lag == 0 {
		return 0
	}
	route := budgets.NewLimits(o.Node.Catalog(), o.Config.Group, nil).To(h.GetGroup(), false,
		func(string) bool { return true })
	return max(lag-route.Schedules().Stopped(now.Add(-lag), now), o.recordLag(h.GetGroup(), followed(h)))
}
