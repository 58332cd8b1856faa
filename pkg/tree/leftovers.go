package tree

import (
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// maxLeftoverPatterns limits the patterns in the stored leftovers of a group. Above it, one pattern for all
// repositories is stored instead.
const maxLeftoverPatterns = 256

// leftoversOf returns the value of the field Leftovers for updated, the entry of a group that is about to
// replace stored in the catalog. stored may be nil. The result is a set of repository patterns, or nil for
// none.
//
// Leftovers are tags that a site still serves, although its group no longer subscribes to them. The field
// lists the repositories in which the group's sites may have such tags. It is in the catalog because health
// reports are lost in an election. Without it, every site that is switched off would have to be suspected of
// serving any image.
func (l *leadership) leftoversOf(stored, updated *catalogv1.Group) *catalogv1.Scope {
	var repositories []string
	var suspected *catalogv1.Scope
	for _, site := range updated.GetSites() {
		siteHealth := l.table.ReadSite(site.GetSite())
		// A site lists a limited number of tags. Unlisted has the repositories in which it has more.
		repositories = append(repositories, siteHealth.GetLeftovers().GetUnlisted()...)
		for _, tag := range siteHealth.GetLeftovers().GetTags() {
			repositories = append(repositories, tag.GetRepository())
		}

		// A site that has not listed its leftovers yet may still have leftovers in all stored repositories. If
		// the group now subscribes to less, the site may also have leftovers in any repository of the earlier
		// demand, which is what the group and the groups below it subscribed to. A witness (registry type
		// "none") has no registry, and so no leftovers.
		if site.GetRegistryType() != "none" && !hasListedLeftovers(siteHealth, updated) {
			suspected = stored.GetLeftovers()
			if subscribesToLess(stored, updated) {
				suspected = catalog.Union(suspected, stored.GetDemand())
			}
		}
	}

	reported := &catalogv1.Scope{}
	for _, repository := range repositories {
		reported.AnyOf = append(reported.AnyOf, &catalogv1.Subscription{Repositories: []string{repository}})
	}

	switch all := catalog.Union(suspected, reported); {
	case len(all.GetAnyOf()) == 0:
		return nil
	case catalog.Patterns(all) > maxLeftoverPatterns || catalog.ValidateScope(all) != nil:
		return &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: []string{"**"}}}}
	default:
		return all
	}
}

// subscribesToLess reports whether a group's new demand, or its new value of subscribe.tags, may leave out
// tags that it has subscribed to before.
func subscribesToLess(before, after *catalogv1.Group) bool {
	tags := after.GetKeepRule().GetTags()
	hasNewFilter := tags != nil && !proto.Equal(tags, before.GetKeepRule().GetTags())
	return hasNewFilter || !catalog.Covers(after.GetDemand(), before.GetDemand())
}

// hasListedLeftovers reports whether a site has listed its leftovers under the current subscription of its
// group.
func hasListedLeftovers(site *treev1.SiteHealth, group *catalogv1.Group) bool {
	report := site.GetLeftovers()
	if report == nil {
		// An older agent never lists leftovers, so any report with a revision counts.
		return site.GetRevision() > 0
	}

	// Followed is the demand for which the site has made its list, and FilterSum is the hash of the value of
	// subscribe.tags that it has used.
	coversDemand := report.GetFollowed() != nil && catalog.Covers(group.GetDemand(), report.GetFollowed())
	return coversDemand && report.GetFilterSum() == tagfilter.Sum(group.GetKeepRule().GetTags())
}
