package status

import (
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
)

// FastLink is the capacity, in bytes per second, that is assumed for a link whose capacity is not known. It is
// so high that an estimate with it is a lower bound.
const FastLink = 1 << 37

// bitsPerByte converts the speeds of a Link to the unit of budgets, which is bits per second.
const bitsPerByte = 8

// Link describes the link from a group to its parent.
type Link struct {
	// Bytes is how many bytes still have to cross the link.
	Bytes int64
	// Capacity is the measured capacity of the link, and Rate is the speed at which content flows now. Both
	// are in bytes per second, and are 0 if they are not known.
	Capacity, Rate int64
	// Limits are the budgets and the configured limits that the content must pass.
	Limits budget.Series
}

// Finish estimates when content that starts now will have crossed all given links. Sites forward content while
// they receive it, so the slowest link decides. known is false if the transfer takes more than a year, or if
// the speed of a link is not known and no limit applies now.
func Finish(now time.Time, links ...Link) (end time.Time, known bool) {
	end = now
	anyLinkLimited := slices.ContainsFunc(links, func(link Link) bool { return link.Limits.At(now) != budget.Unlimited })

	for _, link := range links {
		speed := link.estimatedSpeed(now)
		if speed == 0 && anyLinkLimited {
			speed = FastLink // the speed is not known, so the limits alone decide
		}

		linkEnd, ok := link.Limits.FinishTime(now, link.Bytes, bitsPerByte*speed)
		if !ok {
			return time.Time{}, false
		}
		if linkEnd.After(end) {
			end = linkEnd
		}
	}
	return end, true
}

// estimatedSpeed returns how many bytes per second the link could carry without its limits, or 0 if that is not
// known. The current rate is the best estimate. But a rate of half the limit or more may only reflect that limit,
// so the capacity is used then.
func (l Link) estimatedSpeed(now time.Time) int64 {
	limit := l.Limits.At(now)
	isFarBelowLimit := limit == budget.Unlimited || bitsPerByte*l.Rate < limit/2
	if l.Rate > 0 && isFarBelowLimit {
		return l.Rate
	}
	return l.Capacity
}

// Route returns the links that content crosses on its way to a group, starting with the group's own link, and
// all limits on them. own is the link of that group, and above returns the link of a group above it.
//
// The route ends below the first link that has no bytes to carry. No link counts with more bytes than the link
// below it.
func Route(
	limits *budgets.Limits, group string, urgent bool, own Link, above func(group string) Link,
) ([]Link, budgets.Route) {
	// limits.To collects the limits from the group's own link upwards. At each group above, it asks its callback
	// whether to go on.
	ownLinkOnly := func(string) bool { return false }
	own.Limits = limits.To(group, urgent, ownLinkOnly).Schedules()

	links := []Link{own}
	route := limits.To(group, urgent, func(ancestor string) (goOn bool) {
		link := above(ancestor)
		below := links[len(links)-1]
		link.Bytes = min(link.Bytes, below.Bytes)
		if link.Bytes <= 0 {
			return false
		}
		links = append(links, link)
		return true
	})

	// Each link above the group's own gets the limits of the whole route.
	for i := 1; i < len(links); i++ {
		links[i].Limits = route.Schedules()
	}
	return links, route
}
