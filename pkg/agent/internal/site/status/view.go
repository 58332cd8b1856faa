package status

import (
	"cmp"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/tree"
)

// NewFabric returns the Fabric for the reports in a view, as an agent of the group own reads them.
func NewFabric(own string, wanted *desired.View, view tree.HealthView, otherHistory func(*treev1.GroupHealth) bool) Fabric {
	return Fabric{
		OwnGroup:     own,
		Now:          view.AsOf,
		Desired:      wanted,
		Reports:      view,
		OtherHistory: otherHistory,
		Children:     view.Children,
	}
}

// ReportFor returns the report that counts for a site's registry: its own, or that of its StandIn.
func ReportFor(view tree.HealthView, site *treev1.SiteHealth) *treev1.SiteHealth {
	return cmp.Or(StandIn(site, view.Group(site.GetGroup()), view.Sites), site)
}
