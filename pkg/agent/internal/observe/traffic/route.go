package traffic

import (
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
//
// Only the delay by these limits is computed here. So each link gets the capacity status.FastLink, which is so
// high that it does not matter.
func AddRoutes(links []*adminv1.Link, limits *budgets.Limits, fetching map[string]bool, now time.Time) {
	backlogs := map[string]int64{}
	for _, link := range links {
		for _, class := range link.GetBacklog() {
			backlogs[link.GetGroup()] += class.GetBytes()
		}
	}

	// linkAbove describes the link of a group further up, with the most bytes that may still have to cross it.
	linkAbove := func(group string) status.Link {
		if !fetching[group] {
			return status.Link{} // the group has its content, so its link delays nothing
		}
		bytes := backlogs[group]
		if bytes == 0 {
			bytes = math.MaxInt64 // the backlog is not known, so any of the content may still have to cross
		}
		return status.Link{Bytes: bytes, Capacity: status.FastLink}
	}

	for _, link := range links {
		own := status.Link{Capacity: status.FastLink}
		for _, class := range link.GetBacklog() { // one for each priority, the highest first
			own.Bytes += class.GetBytes() // a class also waits for the higher classes
			isUrgent := class.GetPriority() == transferv1.Priority_PRIORITY_URGENT
			route, _ := status.Route(limits, link.GetGroup(), isUrgent, own, linkAbove)
			postponeEstimate(class, route, now)
		}
	}
}

// postponeEstimate moves the site's estimate for a class to the time that the limits on its route allow, if that is
// later. The result is known only if both times are.
func postponeEstimate(class *adminv1.LinkBacklog, route []status.Link, now time.Time) {
	end, known := status.Finish(now, route...)
	if !known {
		class.DoneAt = nil
		return
	}
	if class.DoneAt != nil && end.After(class.DoneAt.AsTime()) {
		class.DoneAt = timestamppb.New(end)
	}
}
