package tree

import (
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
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
	reported := &catalogv1.Scope{}
	allHaveListed := true
	for _, site := range updated.GetSites() {
		siteHealth := l.table.ReadSite(site.GetSite())
		for _, repository := range leftoverRepositories(siteHealth.GetLeftovers()) {
			reported.AnyOf = append(reported.AnyOf, &catalogv1.Subscription{Repositories: []string{repository}})
		}

		hasRegistry := site.GetRegistryType() != health.Witness
		if hasRegistry && !hasListedLeftovers(siteHealth, updated) {
			allHaveListed = false
		}
	}

	var suspected *catalogv1.Scope
	if !allHaveListed {
		suspected = suspectedLeftovers(stored, updated)
	}

	all := catalog.Union(suspected, reported)
	if len(all.GetAnyOf()) == 0 {
		return nil
	}
	if catalog.Patterns(all) > maxLeftoverPatterns || catalog.ValidateScope(all) != nil {
		// The list can't be stored, so suspect all repositories.
		return &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: []string{"**"}}}}
	}
	return all
}

// leftoverRepositories returns the repositories in which a site reports leftovers.
func leftoverRepositories(report *treev1.Leftovers) (repositories []string) {
	// A site lists a limited number of tags. Unlisted has the repositories in which it has more.
	repositories = append(repositories, report.GetUnlisted()...)
	for _, tag := range report.GetTags() {
		repositories = append(repositories, tag.GetRepository())
	}
	return repositories
}

// suspectedLeftovers returns the repositories in which a site may have leftovers that it has not listed yet.
// These are the repositories that are already stored as leftovers. If the group now subscribes to less, they
// also include its earlier demand: all repositories to which it subscribed before.
func suspectedLeftovers(stored, updated *catalogv1.Group) *catalogv1.Scope {
	if subscribesToLess(stored, updated) {
		return catalog.Union(stored.GetLeftovers(), stored.GetDemand())
	}
	return stored.GetLeftovers()
}

// subscribesToLess reports whether a group's new demand, or its new value of subscribe.tags, may leave out
// tags that it has subscribed to before.
func subscribesToLess(before, after *catalogv1.Group) bool {
	return hasNewFilter(before, after) || !catalog.Covers(after.GetDemand(), before.GetDemand())
}

// hasNewFilter reports whether a group has a value of subscribe.tags that it did not have before.
func hasNewFilter(before, after *catalogv1.Group) bool {
	tags := after.GetKeepRule().GetTags()
	return tags != nil && !proto.Equal(tags, before.GetKeepRule().GetTags())
}

// hasListedLeftovers reports whether a site has listed its leftovers under the current subscription of its
// group.
func hasListedLeftovers(site *treev1.SiteHealth, group *catalogv1.Group) bool {
	report := site.GetLeftovers()
	if report == nil {
		// An older agent never lists leftovers, so any report with a revision counts.
		return site.GetRevision() > 0
	}

	// Followed has the repositories to which the site subscribed when it made the list. If the group has given up
	// any of them since, the list is out of date.
	followed := report.GetFollowed()
	if followed == nil || !catalog.Covers(group.GetDemand(), followed) {
		return false
	}
	// FilterSum is the hash of subscribe.tags at that time.
	return report.GetFilterSum() == tagfilter.Sum(group.GetKeepRule().GetTags())
}
