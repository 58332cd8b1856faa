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
func (l *leadership) leftoversOf(stored, g *catalogv1.Group) *catalogv1.Scope {
	var repositories []string
	var suspected *catalogv1.Scope
	for _, site := range g.GetSites() {
		h := l.table.ReadSite(site.GetSite())
		repositories = append(repositories, h.GetLeftovers().GetUnlisted()...)
		for _, tag := range h.GetLeftovers().GetTags() {
			repositories = append(repositories, tag.GetRepository())
		}
		if site.GetRegistryType() != "none" && !hasSearched(h, g) {
			suspected = stored.GetLeftovers()
			if wantsLess(stored, g) {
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

// wantsLess reports whether a group's new demand or subscribe.tags may leave out tags that it has wanted before.
func wantsLess(before, now *catalogv1.Group) bool {
	tags := now.GetKeepRule().GetTags()
	hasNewFilter := tags != nil && !proto.Equal(tags, before.GetKeepRule().GetTags())
	return hasNewFilter || !catalog.Covers(now.GetDemand(), before.GetDemand())
}

// hasSearched reports whether a site has listed its leftovers under the present subscription of its group.
func hasSearched(h *treev1.SiteHealth, g *catalogv1.Group) bool {
	report := h.GetLeftovers()
	if report == nil {
		return h.GetRevision() > 0 // an older agent never lists any
	}
	return report.GetFollowed() != nil && catalog.Covers(g.GetDemand(), report.GetFollowed()) &&
		report.GetFilterSum() == tagfilter.Sum(g.GetKeepRule().GetTags())
}
