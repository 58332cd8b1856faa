package links

import (
	"cmp"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/budgets"
)

// AddRoutes delays the estimates of links by the limits further up: the total of the parent, and the links of the groups
// above that lack content. fetching has those groups. No more than the parent's backlog has to cross their links.
func AddRoutes(links []*adminv1.Link, limits *budgets.Limits, fetching map[string]bool, now time.Time) {
	backlogs := map[string]int64{}
	for _, link := range links {
		for _, c := range link.GetBacklog() {
			backlogs[link.GetGroup()] += c.GetBytes()
		}
	}
	for _, link := range links {
		var bytes int64
		for _, c := range link.GetBacklog() {
			delay := func(bytes int64, lacks func(group string) bool) {
				route := limits.To(link.GetGroup(), c.GetPriority() == transferv1.Priority_PRIORITY_URGENT, lacks)
				if len(route) == 0 || c.DoneAt == nil {
					return
				}
				if end, known := route.Schedules().Finish(now, bytes, budgets.FastLink); !known {
					c.DoneAt = nil
				} else if end.After(c.DoneAt.AsTime()) {
					c.DoneAt = timestamppb.New(end)
				}
			}
			bytes += c.GetBytes()
			delay(bytes, func(string) bool { return false })
			delay(min(bytes, cmp.Or(backlogs[link.GetParent()], bytes)), func(group string) bool { return fetching[group] })
		}
	}
}
