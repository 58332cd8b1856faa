package tree

import (
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// mayHaveLeftovers returns the value of that field for a group that replaces the stored one. Reports are lost in an
// election. Without this field, every site that is switched off might then serve any image.
func (l *leadership) mayHaveLeftovers(stored, g *catalogv1.Group) bool {
	suspected := stored.GetMayHaveLeftovers() || wantsLess(stored, g)
	for _, site := range g.GetSites() {
		if site.GetRegistryType() == "none" {
			continue
		}
		h := l.table.ReadSite(site.GetSite())
		if len(h.GetLeftovers().GetTags()) > 0 || suspected && !hasSearched(h, g) {
			return true
		}
	}
	return false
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
