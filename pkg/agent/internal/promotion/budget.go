package promotion

import (
	"fmt"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/diagnose"
)

// addBudgets corrects the estimates by the budgets on the way to each site. It warns of a site whose content is stopped
// now, or is too slow for the deadline of its wave. rates are those of the sites' links, in bytes per second.
func addBudgets(r *catalogv1.Rollout, sites []*adminv1.PreflightSite, rates []int64, limits *budgets.Limits) {
	now, has := time.Now(), map[string]bool{}
	for _, s := range sites {
		has[s.GetGroup()] = has[s.GetGroup()] || s.GetBytesMissing() == 0
	}
	deadlines := map[string]time.Duration{}
	for _, w := range r.GetPlan().GetWaves() {
		deadlines[w.GetName()] = w.GetDeadline().AsDuration()
	}
	for i, s := range sites {
		route := limits.To(s.GetGroup(), r.GetUrgent(), func(group string) bool { return !has[group] })
		if has[s.GetGroup()] || len(route) == 0 {
			continue
		}
		all := route.Schedules()
		end, ends := all.Finish(now, s.GetBytesMissing(), 8*rates[i])
		if ends {
			s.Seconds = max(s.GetSeconds(), end.Sub(now).Seconds())
		} else {
			s.Seconds = -1
		}
		why, stops := route.Explain(now)
		switch limit := deadlines[s.GetWave()]; {
		case stops:
			s.Checks = append(s.Checks, diagnose.Warn("budget", why.GetSummary()+"; that time does not count for the "+
				"deadline", why.GetMend()).Message())
		case why != nil && ends && limit > 0 && end.Sub(now)-all.Stopped(now, end) > limit:
			s.Checks = append(s.Checks, diagnose.Warn("budget", fmt.Sprintf("%s, which is too slow for the deadline of %v",
				why.GetSummary(), limit), why.GetMend()+"; or raise the deadline in the plan").Message())
		}
	}
}
