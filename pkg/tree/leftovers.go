package tree

import (
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// maxLeftoverPatterns is the size above which the stored leftovers of a group stand for all repositories.
const maxLeftoverPatterns = 256

// leftoversOf returns the value of that field for a group that replaces the stored one. Reports are lost in an election.
// Without this field, every site that is switched off might then serve any image.
func (l *leadership) leftoversOf(stored, group *catalogv1.Group) *catalogv1.Scope {
	var repositories []string
	var suspected *catalogv1.Scope
	for _, site := range group.GetSites() {
		siteHealth := l.table.ReadSite(site.GetSite())
		repositories = append(repositories, siteHealth.GetLeftovers().GetUnlisted()...)
		for _, tag := range siteHealth.GetLeftovers().GetTags() {
			repositories = append(repositories, tag.GetRepository())
		}
		if site.GetRegistryType() != "none" && !hasListedLeftovers(siteHealth, group) {
			suspected = stored.GetLeftovers()
			if subscribesToLess(stored, group) {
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

// subscribesToLess reports whether a group's new demand or subscribe.tags may leave out tags that it has wanted before.
func subscribesToLess(before, after *catalogv1.Group) bool {
	tags := after.GetKeepRule().GetTags()
	hasNewFilter := tags != nil && !proto.Equal(tags, before.GetKeepRule().GetTags())
	return hasNewFilter || !catalog.Covers(after.GetDemand(), before.GetDemand())
}

// hasListedLeftovers reports whether a site has listed its leftovers under the present subscription of its group.
func hasListedLeftovers(site *treev1.SiteHealth, group *catalogv1.Group) bool {
	report := site.GetLeftovers()
	if report == nil {
		return site.GetRevision() > 0 // an older agent never lists any
	}
	return report.GetFollowed() != nil && catalog.Covers(group.GetDemand(), report.GetFollowed()) &&
		report.GetFilterSum() == tagfilter.Sum(group.GetKeepRule().GetTags())
}
