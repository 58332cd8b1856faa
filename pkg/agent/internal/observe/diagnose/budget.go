package diagnose

import (
	"slices"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// addBudget adds to a response of "fanoutctl why" the bandwidth budget that limits the content on its way to
// the site. The response has a hop for each group on that way, and a last hop for the site.
//
// If the budget stops the content completely and nothing else is wrong, it becomes the cause of the site's
// hop. Otherwise it is mentioned in a note.
func (w *Why) addBudget(resp *adminv1.WhyResponse, record *catalogv1.Record, reports []*treev1.GroupHealth) {
	hops := resp.GetHops()
	siteHop := hops[len(hops)-1]
	now := w.Env.Now()

	// A budget matters only if the site needs content that no member of its group has. A tombstone, the record
	// of a deleted tag, needs no content.
	if !awaitsContent(siteHop) || catalog.Tombstone(record) || groupHasContent(hops, siteHop.GetGroup()) {
		return
	}

	// Find the limits of the links between the site and the nearest group above that has the content.
	lacksContent := func(group string) bool { return !groupHasContent(hops, group) }
	limits := budgets.NewLimits(w.Node.Catalog(), w.Config.Group, reports)
	route := limits.To(siteHop.GetGroup(), catalog.Urgent(record, now), lacksContent)

	explanation, stops := route.Explain(now)
	switch {
	case stops && isHealthyHop(siteHop):
		siteHop.Trouble = explanation
	case explanation != nil:
		resp.Notes = append(resp.Notes, explanation.GetSummary()+"; "+explanation.GetMend())
	}
}

// awaitsContent reports whether a hop is still fetching, or is queued with no other reason to wait.
func awaitsContent(h *adminv1.WhyHop) bool {
	isFetching := states.Of(h) == states.Delivering && h.GetBytesLeft() > 0
	isQueued := states.Of(h) == states.Waiting && h.GetTrouble() == nil
	return isFetching || isQueued
}

// groupHasContent reports whether any hop of a group has the content.
func groupHasContent(hops []*adminv1.WhyHop, group string) bool {
	return slices.ContainsFunc(hops, func(h *adminv1.WhyHop) bool {
		return h.GetGroup() == group && states.Of(h).HasContent()
	})
}

// isHealthyHop reports whether a hop has answered just now, with no failed attempt and no cause of its own.
func isHealthyHop(h *adminv1.WhyHop) bool {
	return h.GetLive() && h.GetAttempts() == 0 && h.GetTrouble() == nil
}
