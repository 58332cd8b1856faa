package tree

import (
	"google.golang.org/protobuf/types/known/timestamppb"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// A registry of headquarters may have pushes that the catalog does not have yet. Heartbeats carry that fact
// down the tree, so that a site below can report that a newer image may exist. It is not stored in the
// catalog, because it describes only the present. An older agent does not forward it, so the groups below such
// an agent do not report it.

// unpublishedAtHeadquarters returns the unpublished pushes at headquarters. The leader of headquarters takes
// them from its members' reports, and any other leader from its parent's heartbeats.
func (l *leadership) unpublishedAtHeadquarters() *treev1.Unpublished {
	if !l.node.cfg.isHeadquarters() {
		return l.attach.unpublishedAbove()
	}

	unpublished := l.table.Unpublished(l.node.cfg.Group)
	// Unread lists the registries that may have pushes which nobody has seen, and since when.
	for _, r := range unpublished.GetUnread() {
		if r.GetSince() == nil { // the member has never reported to this leader
			r.Since = timestamppb.New(l.elected)
		}
	}
	return unpublished
}
