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
// hop. Otherwise it is mentioned in a note. Nothing is added for a tombstone, the record of a deleted tag.
func (w *Why) addBudget(resp *adminv1.WhyResponse, record *catalogv1.Record, reports []*treev1.GroupHealth) {
	hops := resp.GetHops()
	now := w.Env.Now()
	siteHop := hops[len(hops)-1]
	lacksContent := func(group string) bool {
		return !slices.ContainsFunc(hops, func(h *adminv1.WhyHop) bool {
			return h.GetGroup() == group && states.Of(h).HasContent()
		})
	}

	// A budget matters only if the site needs content that no member of its group has.
	isFetching := states.Of(siteHop) == states.Delivering && siteHop.GetBytesLeft() > 0
	isQueued := states.Of(siteHop) == states.Waiting && siteHop.GetTrouble() == nil
	if !isFetching && !isQueued {
		return
	}
	if catalog.Tombstone(record) || !lacksContent(siteHop.GetGroup()) {
		return
	}

	limits := budgets.NewLimits(w.Node.Catalog(), w.Config.Group, reports)
	route := limits.To(siteHop.GetGroup(), catalog.Urgent(record, now), lacksContent)
	explanation, stops := route.Explain(now)
	isOtherwiseHealthy := siteHop.GetLive() && siteHop.GetAttempts() == 0 && siteHop.GetTrouble() == nil
	switch {
	case stops && isOtherwiseHealthy:
		siteHop.Trouble = explanation
	case explanation != nil:
		resp.Notes = append(resp.Notes, explanation.GetSummary()+"; "+explanation.GetMend())
	}
}
