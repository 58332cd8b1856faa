package rollout

import (
	"slices"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/internal/names/upgraderef"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// budgetBlocker returns an explanation if a bandwidth budget keeps the content of a rollout from a group. The
// budget may stop the group's own link, or a link on the way there. Otherwise budgetBlocker returns nil. The
// catalog does not count such waiting time toward the group's deadline.
func (o *observer) budgetBlocker(r *catalogv1.Rollout, group string) *sentence.Sentence {
	if o.snap.Level() < feature.Lifecycle {
		return nil // Not all members of headquarters know this kind of waiting yet.
	}
	if !o.groupLacksContent(r, group) {
		return nil
	}

	// Collect the limits of the links between the group and the nearest group above it that has the content.
	lacksContent := func(above string) bool { return o.groupLacksContent(r, above) }
	limits := o.limits.To(group, o.isUrgent(r), lacksContent)
	why, stops := limits.Explain(o.now)
	if !stops {
		return nil
	}
	// The text must begin with the prefix catalog.WaitsForBudget.
	return sentence.New("waits-for-budget", "waits for a budget: %s", causes.Summary(why))
}

// isUrgent reports whether all images of a rollout are urgent. Urgent content may exceed some budgets.
func (o *observer) isUrgent(r *catalogv1.Rollout) bool {
	for _, it := range r.GetItems() {
		rec, _ := o.snap.Get(catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()})
		if !catalog.Urgent(rec, o.now) {
			return false
		}
	}
	return true
}

// groupLacksContent reports whether no reachable site of a group has the content of a rollout. One such site is
// enough, because the other members can get the content from it.
func (o *observer) groupLacksContent(r *catalogv1.Rollout, group string) bool {
	for _, site := range o.sites[group] {
		isReachable := states.OfSite(site) != states.Unreachable
		if isReachable && !o.lacksContent(r, site) {
			return false
		}
	}
	return true
}

// lacksContent reports whether a site still has to fetch content for a rollout. It is also true if the site
// has not yet checked what it needs.
func (o *observer) lacksContent(r *catalogv1.Rollout, h *treev1.SiteHealth) bool {
	if upgraderef.InRollout(r) {
		// The registries of headquarters have each build, whatever its agents do.
		return h.GetGroup() != o.ownGroup && lacksBuild(r, h)
	}
	return slices.ContainsFunc(r.GetItems(), func(it *catalogv1.RolloutItem) bool {
		return o.verdict(h, catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}).HasToFetch()
	})
}
