package traffic

import (
	"cmp"
	"math"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/status"
)

// AddRoutes corrects the estimated times at which the backlogs of links are done. A site estimates them from
// its own link alone. But limits further up can delay the content: the parent's total limit for all its
// children, and the links of the groups above that are still fetching content themselves. fetching contains
// those groups.
func AddRoutes(links []*adminv1.Link, limits *budgets.Limits, fetching map[string]bool, now time.Time) {
	backlogs := map[string]int64{}
	for _, link := range links {
		for _, c := range link.GetBacklog() {
			backlogs[link.GetGroup()] += c.GetBytes()
		}
	}

	// linkAbove describes the link of a group further up. That link delays content only while its group is
	// fetching. At most the group's backlog has to cross the link. A backlog of 0 is treated as unknown, so
	// MaxInt64 replaces it. FastLink is a capacity so high that only the budgets determine the time.
	linkAbove := func(group string) status.Link {
		if !fetching[group] {
			return status.Link{}
		}
		return status.Link{Bytes: cmp.Or(backlogs[group], math.MaxInt64), Capacity: status.FastLink}
	}

	for _, link := range links {
		// Use FastLink here too, because the site's own estimate already includes the speed of its link.
		own := status.Link{Capacity: status.FastLink}
		for _, c := range link.GetBacklog() {
			own.Bytes += c.GetBytes() // a class waits for the higher classes, which come first in the list
			isUrgent := c.GetPriority() == transferv1.Priority_PRIORITY_URGENT
			route, _ := status.Route(limits, link.GetGroup(), isUrgent, own, linkAbove)

			end, known := status.Finish(now, route...)
			if !known {
				c.DoneAt = nil
			} else if c.DoneAt != nil && end.After(c.DoneAt.AsTime()) {
				c.DoneAt = timestamppb.New(end)
			}
		}
	}
}
