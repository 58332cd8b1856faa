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

// leftoversOf returns the patterns of the repositories in which a group's sites may have leftovers, or nil if
// there are none. updated is the group's new entry for the catalog, and stored is its current entry or nil.
//
// Leftovers are tags that a site still serves, although its group no longer subscribes to them. The result is
// stored in the catalog, because health reports are lost in an election. Otherwise every site that is switched
// off would have to be suspected of serving any image.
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

		// If a site has not listed its leftovers yet, suspect it of having some:
		//   - in the repositories that are already stored as leftovers, and
		//   - if the group now subscribes to less, in all repositories that it subscribed to before (its demand).
		//
		// A witness (registry type "none") has no registry, so it is never suspected.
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

	// The list is current if the site has made it for no more than the group's present demand (Followed), and
	// with the present value of subscribe.tags (FilterSum is the hash of that value).
	coversDemand := report.GetFollowed() != nil && catalog.Covers(group.GetDemand(), report.GetFollowed())
	return coversDemand && report.GetFilterSum() == tagfilter.Sum(group.GetKeepRule().GetTags())
}
