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

// NeedsRestart reports whether a configuration differs from the active one in more than Reload can change.
func NeedsRestart(active, cfg *config.Config) bool {
	now := *active
	next := *cfg
	now.Limits.Download = next.Limits.Download
	now.Limits.Upload = next.Limits.Upload
	now.Faults = next.Faults
	return !reflect.DeepEqual(now, next)
}

// DifferentSetting returns the key in which this site's file differs from the group's active settings; empty:
// none does.
func DifferentSetting(cfg *config.Config, v *desired.View) string {
	in := groupconfig.Configured(v.Catalog().Settings())
	own := desired.Settings(cfg)
	switch {
	case in == nil:
		return ""
	case !maps.Equal(in.GetLabels(), own.GetLabels()):
		return "labels"
	case !proto.Equal(in.GetSubscribe(), own.GetSubscribe()):
		return "subscribe"
	case !proto.Equal(in.GetPublish(), own.GetPublish()):
		return "publish"
	case !proto.Equal(in.GetDrift(), own.GetDrift()):
		return "drift"
	case v.Catalog().Level() >= feature.Lifecycle && !proto.Equal(in.GetHoldTime(), own.GetHoldTime()):
		return "holds.duration"
	case v.SharesDifferently():
		return "registry.names or subscribe.platforms, though they share a storage"
	}
	return ""
}

// IgnoresTags returns a member of the group whose agent is too old for this site's subscribe.tags; empty: there is none.
// Such a member delivers all tags. While it is root, the group's settings have no filter at all.
func IgnoresTags(cfg *config.Config, v *desired.View) string {
	if snap := v.Catalog(); cfg.Subscribe.Tags.Filter() != nil && snap.Level() < feature.Lifecycle {
		for _, m := range snap.Members() {
			if m.GetIncarnation() != "" && !m.GetRemoved() && m.GetLevel() < feature.Lifecycle && m.GetSite() != cfg.Site {
				return m.GetSite()
			}
		}
	}
	return ""
}
