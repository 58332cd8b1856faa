package setup

import (
	"maps"
	"reflect"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/config"
)

// NeedsRestart reports whether cfg differs from the active configuration in a key that a reload can't change.
// A reload changes only limits.download, limits.upload and raft.maxFeatureLevel. Faults is not a key, so it is
// ignored, too.
func NeedsRestart(active, cfg *config.Config) bool {
	current := *active
	next := *cfg

	// Make the copies equal in the fields that do not count.
	current.Limits.Download = next.Limits.Download
	current.Limits.Upload = next.Limits.Upload
	current.Raft.MaxFeatureLevel = next.Raft.MaxFeatureLevel
	current.Faults = next.Faults
	return !reflect.DeepEqual(current, next)
}

// DifferentSetting returns the first key in which this site's configuration file differs from the group's
// active settings. The result is a text for people. It is "" if there is no difference, or if the group has no
// settings yet.
func DifferentSetting(cfg *config.Config, view *desired.View) string {
	active := groupconfig.Configured(view.Catalog().Settings())
	own := desired.Settings(cfg)

	switch {
	case active == nil:
		return ""
	case !maps.Equal(active.GetLabels(), own.GetLabels()):
		return "labels"
	case !proto.Equal(active.GetSubscribe(), own.GetSubscribe()):
		return "subscribe"
	case !proto.Equal(active.GetPublish(), own.GetPublish()):
		return "publish"
	case !proto.Equal(active.GetDrift(), own.GetDrift()):
		return "drift"
	case view.Catalog().Level() >= feature.Lifecycle && !proto.Equal(active.GetHoldTime(), own.GetHoldTime()):
		return "holds.duration"
	case view.SharesDifferently():
		return "registry.names or subscribe.platforms, though they share a storage"
	}
	return ""
}

// MemberIgnoringTags returns a member of the group whose agent is too old for this site's subscribe.tags, or
// "" if there is none. Such a member delivers all tags. While it is the leader, the group's settings have no
// tag filter at all.
func MemberIgnoringTags(cfg *config.Config, view *desired.View) string {
	snap := view.Catalog()
	// Agents know subscribe.tags from the feature level Lifecycle on.
	if cfg.Subscribe.Tags.Filter() == nil || snap.Level() >= feature.Lifecycle {
		return ""
	}

	for _, m := range snap.Members() {
		// A member has an incarnation, the ID of its data, once it has run.
		isActive := m.GetIncarnation() != "" && !m.GetRemoved()
		if isActive && m.GetLevel() < feature.Lifecycle && m.GetSite() != cfg.Site {
			return m.GetSite()
		}
	}
	return ""
}
