package tree

import (
	"cmp"
	"context"
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// The settings of a group, such as its labels and its subscription, have two sources: the configuration of the
// member that is the leader, and the Group documents (GroupConfigs) that headquarters sends. The leader combines
// them and stores the result in the catalog, where snap.Settings returns it.

// wantedSettings returns the settings that this member gives its group while it is the leader. If it returns
// nil, the group keeps its current settings. While Config.HoldsSubscription returns true, the result keeps the
// active subscription in place of a changed one.
func (n *Node) wantedSettings(snap *catalog.Snapshot) *catalogv1.GroupSettings {
	s := n.allSettings(snap)
	if s.GetSubscribe() != nil && n.cfg.HoldsSubscription != nil && n.cfg.HoldsSubscription(snap) {
		return groupconfig.HoldSubscription(s, snap.Settings())
	}
	return s
}

// allSettings returns the settings in this member's configuration, combined with the settings that
// headquarters has given to the group. It ignores Config.HoldsSubscription.
func (n *Node) allSettings(snap *catalog.Snapshot) *catalogv1.GroupSettings {
	return settingsAt(groupconfig.Wanted(n.cfg.Settings, snap, n.cfg.Group), snap.Level())
}

// ownValues returns the values that the group's own configuration sets, which the group reports to
// headquarters. It returns nil if the group has no settings yet, or if its feature level is too low for
// settings from headquarters.
func ownValues(snap *catalog.Snapshot) *catalogv1.GroupValues {
	if snap.Level() < feature.GroupConfigs || snap.Settings() == nil {
		return nil
	}
	return groupconfig.Own(snap.Settings())
}

// applyHeadquartersSettings stores the group's new settings, if the Group documents in the catalog differ from
// those in the earlier snapshot before. If the group's subscription has changed, it returns errAttachAgain,
// which ends the stream. So a group that is new or was away gets no records for its earlier subscription.
func (a *attachClient) applyHeadquartersSettings(ctx context.Context, before *catalog.Snapshot) error {
	n := a.leader.node
	snap := n.Catalog()
	// Snapshots share the same pointer for as long as the documents are not replaced.
	if snap.GroupConfigs() == before.GroupConfigs() {
		return nil
	}

	stored := snap.Settings()
	settings := cmp.Or(n.wantedSettings(snap), stored)
	// The leader's reconcile loop stores the same settings, and may have been faster. It also reports if the
	// catalog refuses them, so the result of the change is ignored here.
	if !proto.Equal(settings, stored) {
		if _, err := a.leader.propose(ctx, leaderActor, []*catalogv1.Change{setSettings(settings)}); err != nil {
			return fmt.Errorf("storing the settings from headquarters: %w", err)
		}
	}

	// A new group had no stored settings, and so has attached with the configured ones.
	previous := cmp.Or(before.Settings(), n.cfg.Settings)
	if !proto.Equal(settings.GetSubscribe(), previous.GetSubscribe()) {
		return fmt.Errorf("%w: headquarters has changed the group's subscription", errAttachAgain)
	}
	return nil
}

// OwnSettings returns the change that gives the group all settings of this member, including a changed
// subscription that Config.HoldsSubscription would hold back.
func (n *Node) OwnSettings() *catalogv1.Change {
	return setSettings(n.allSettings(n.Catalog()))
}

func setSettings(s *catalogv1.GroupSettings) *catalogv1.Change {
	return &catalogv1.Change{Kind: &catalogv1.Change_SetSettings{SetSettings: &catalogv1.SetSettings{Settings: s}}}
}

// settingsAt returns the settings without the fields that a group can't store at a feature level. The level
// says which features all its members support. It does not modify s.
func settingsAt(s *catalogv1.GroupSettings, level uint32) *catalogv1.GroupSettings {
	if s == nil || level >= feature.Lifecycle {
		return s
	}
	s = proto.CloneOf(s)
	s.HoldTime = nil
	return s
}
