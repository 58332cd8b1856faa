package desired

import (
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// Settings returns the part of a site's configuration that applies to its whole group, in the form in which
// the catalog stores it.
func Settings(cfg *config.Config) *catalogv1.GroupSettings {
	settings := &catalogv1.GroupSettings{
		Labels: cfg.Labels,
		Subscribe: &catalogv1.Subscription{
			Repositories: cfg.Subscribe.Repositories,
			Exclude:      cfg.Subscribe.Exclude,
			Keep:         uint32(cfg.Subscribe.Keep),
			Tags:         cfg.Subscribe.Tags.Filter(),
		},
		Drift:    &catalogv1.DriftSettings{Changed: cfg.Drift.Changed, Deleted: cfg.Drift.Deleted},
		Siblings: cfg.Fabric.Siblings,
	}

	if d := cfg.Holds.Duration; d > 0 && d != catalog.DefaultHoldTime {
		settings.HoldTime = durationpb.New(d)
	}

	if cfg.Headquarters() {
		settings.Publish = &catalogv1.PublishSettings{
			Repositories: cfg.Publish.Repositories,
			Exclude:      cfg.Publish.Exclude,
			Existing:     cfg.Publish.Existing,
			Deletes:      cfg.Publish.Deletes,
			DeleteLimit:  uint32(cfg.Publish.DeleteLimit),
			Copies:       uint32(cfg.Publish.Copies),
			Digests:      cfg.Publish.Digests,
		}
	}
	return settings
}
