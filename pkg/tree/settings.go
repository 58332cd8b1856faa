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

// wantedSettings returns the settings that this member gives its group as the root; nil keeps the current ones.
func (n *Node) wantedSettings(snap *catalog.Snapshot) *catalogv1.GroupSettings {
	s := n.allSettings(snap)
	if s.GetSubscribe() != nil && n.cfg.HoldsSubscription != nil && n.cfg.HoldsSubscription(snap) {
		return groupconfig.Hold(s, snap.Settings())
	}
	return s
}

// allSettings returns the settings of this member, completed by those from headquarters.
func (n *Node) allSettings(snap *catalog.Snapshot) *catalogv1.GroupSettings {
	return settingsAt(groupconfig.Wanted(n.cfg.Settings, snap, n.cfg.Group), snap.Level())
}

// ownValues returns what the group reports of its configuration; nil if it does not obey headquarters.
func ownValues(snap *catalog.Snapshot) *catalogv1.GroupValues {
	if snap.Level() < feature.GroupConfigs || snap.Settings() == nil {
		return nil
	}
	return groupconfig.Own(snap.Settings())
}

// applyHeadquartersSettings stores the settings that headquarters has just changed. It ends the stream if the group now wants other records. So
// a group that is new or was away gets no record by its earlier subscription.
func (a *attachClient) applyHeadquartersSettings(ctx context.Context, before *catalog.Snapshot) error {
	n := a.leader.node
	snap := n.Catalog()
	if snap.GroupConfigs() == before.GroupConfigs() {
		return nil
	}
	s := n.wantedSettings(snap)
	if s == nil || proto.Equal(s, snap.Settings()) {
		s = snap.Settings() // upkeep may have been faster
	} else if _, err := a.leader.propose(ctx, leaderActor, []*catalogv1.Change{setSettings(s)}); err != nil { // upkeep reports a refusal
		return fmt.Errorf("storing the settings from headquarters: %w", err)
	}
	if !proto.Equal(s.GetSubscribe(), cmp.Or(before.Settings(), n.cfg.Settings).GetSubscribe()) {
		return fmt.Errorf("%w: headquarters has changed the group's subscription", errAttachAgain)
	}
	return nil
}

// OwnSettings returns the change that gives the group all settings of this member, whatever Config.HoldsSubscription
// says.
func (n *Node) OwnSettings() *catalogv1.Change {
	return setSettings(n.allSettings(n.Catalog()))
}

func setSettings(s *catalogv1.GroupSettings) *catalogv1.Change {
	return &catalogv1.Change{Kind: &catalogv1.Change_SetSettings{SetSettings: &catalogv1.SetSettings{Settings: s}}}
}

// settingsAt returns settings without the fields that a feature level does not have.
func settingsAt(s *catalogv1.GroupSettings, level uint32) *catalogv1.GroupSettings {
	if s == nil || level >= feature.Lifecycle {
		return s
	}
	s = proto.CloneOf(s)
	s.HoldTime = nil
	return s
}
