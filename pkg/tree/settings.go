package tree

import (
	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// wantedSettings returns the settings that this member gives its group as the root; nil keeps the current ones.
func (n *Node) wantedSettings(snap *catalog.Snapshot) *catalogv1.GroupSettings {
	s := settingsAt(n.cfg.Settings, snap.Level())
	if s.GetSubscribe() != nil && n.cfg.HoldsSubscription != nil && n.cfg.HoldsSubscription(snap) {
		active := snap.Settings().GetSubscribe()
		s = proto.CloneOf(s)
		s.Subscribe.Keep, s.Subscribe.Tags = active.GetKeep(), active.GetTags()
	}
	return s
}

// OwnSettings returns the change that gives the group all settings of this member, whatever Config.HoldsSubscription
// says.
func (n *Node) OwnSettings() *catalogv1.Change {
	return setSettings(settingsAt(n.cfg.Settings, n.Catalog().Level()))
}

func setSettings(s *catalogv1.GroupSettings) *catalogv1.Change {
	return &catalogv1.Change{Kind: &catalogv1.Change_SetSettings{SetSettings: &catalogv1.SetSettings{Settings: s}}}
}

// settingsAt returns settings without the fields that a feature level does not have.
func settingsAt(s *catalogv1.GroupSettings, level uint32) *catalogv1.GroupSettings {
	if s == nil || level >= catalog.LifecycleLevel {
		return s
	}
	s = proto.CloneOf(s)
	s.HoldTime = nil
	return s
}
