package status

import (
	"cmp"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/tree"
)

// NewFabric returns a Fabric that evaluates the given reports of sites. ownGroup is the group of the agent
// that reads them, and desiredView is that agent's view of the catalog. otherHistory reports whether the
// catalog of a group has another history than the agent's catalog.
func NewFabric(ownGroup string, desiredView *desired.View, reports tree.HealthView, otherHistory func(*treev1.GroupHealth) bool) Fabric {
	return Fabric{
		OwnGroup:     ownGroup,
		Now:          reports.AsOf,
		Desired:      desiredView,
		Reports:      reports,
		OtherHistory: otherHistory,
		Children:     reports.Children,
	}
}

// ReportFor returns the report that describes a site's registry. That is usually the site's own report. But if
// the site does not answer or can't use its registry, it is the report of a working member that uses the same
// registry, if there is one.
func ReportFor(view tree.HealthView, site *treev1.SiteHealth) *treev1.SiteHealth {
	return cmp.Or(StandIn(site, view.Group(site.GetGroup()), view.Sites), site)
}
