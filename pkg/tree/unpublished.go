package tree

import (
	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// Heartbeats carry downward what headquarters' registries have and the catalog does not, so that a site below
// can report that there may be something newer. This is not stored in the catalog, because it is true only at
// the moment. An older agent between two newer ones does not forward it: the groups below it then report as
// before.

// unpublishedAtHeadquarters returns what this group's leader knows of unpublished pushes at headquarters.
func (l *leadership) unpublishedAtHeadquarters() *treev1.Unpublished {
	if !l.node.cfg.isHeadquarters() {
		return l.attach.unpublishedAbove()
	}
	unpublished := l.table.Unpublished(l.node.cfg.Group)
	for _, r := range unpublished.GetUnread() {
		if r.GetSince() == nil { // the member has never reported to this leader
			r.Since = timestamppb.New(l.elected)
		}
	}
	return unpublished
}
