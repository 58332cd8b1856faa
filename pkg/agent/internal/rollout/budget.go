package rollout

import (
	"slices"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// budgetBlocker returns an explanation if a bandwidth budget keeps the content of a rollout from a group. The
// budget may stop the group's own link, or a link on the way there. Otherwise budgetBlocker returns nil. The
// catalog does not count such waiting time toward the group's deadline.
func (o *observer) budgetBlocker(r *catalogv1.Rollout, group string) *sentence.Sentence {
	if o.snap.Level() < feature.Lifecycle {
		return nil
	}

	// The rollout counts as urgent only if all its images are.
	urgent := true
	for _, it := range r.GetItems() {
		rec, _ := o.snap.Get(catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()})
		urgent = urgent && catalog.Urgent(rec, o.now)
	}

	groupLacksContent := func(group string) bool {
		for _, h := range o.sites[group] {
			if states.OfSite(h) != states.Unreachable && !o.lacksContent(r, h) {
				return false // The other members can get the content from this site.
			}
		}
		return true
	}

	why, stops := o.limits.To(group, urgent, groupLacksContent).Explain(o.now)
	if !stops || !groupLacksContent(group) {
		return nil
	}
	// The text must begin with the prefix catalog.WaitsForBudget.
	return sentence.New("waits-for-budget", "waits for a budget: %s", causes.Summary(why))
}

// lacksContent reports whether a site still has to fetch content for a rollout. It is also true if the site
// has not yet checked what it needs.
func (o *observer) lacksContent(r *catalogv1.Rollout, h *treev1.SiteHealth) bool {
	return slices.ContainsFunc(r.GetItems(), func(it *catalogv1.RolloutItem) bool {
		return o.verdict(h, catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}).HasToFetch()
	})
}
