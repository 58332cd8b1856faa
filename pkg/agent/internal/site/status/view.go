package status

import (
	"cmp"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/tree"
)

// NewFabric returns a Fabric for the reports in view. own is the group of the agent that reads them, and
// wanted is that agent's view of the catalog. otherHistory becomes Fabric.OtherHistory.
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

// ReportFor returns the report that describes a site's registry. That is the report of its StandIn if it has
// one, and otherwise its own.
func ReportFor(view tree.HealthView, site *treev1.SiteHealth) *treev1.SiteHealth {
	return cmp.Or(StandIn(site, view.Group(site.GetGroup()), view.Sites), site)
}
