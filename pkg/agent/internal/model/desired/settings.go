package desired

import (
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// Settings returns the group's settings as a configuration has them.
func Settings(c *config.Config) *catalogv1.GroupSettings {
	s := &catalogv1.GroupSettings{
		Labels: c.Labels,
		Subscribe: &catalogv1.Subscription{
			Repositories: c.Subscribe.Repositories,
			Exclude:      c.Subscribe.Exclude,
			Keep:         uint32(c.Subscribe.Keep),
			Tags:         c.Subscribe.Tags.Filter(),
		},
		Drift:    &catalogv1.DriftSettings{Changed: c.Drift.Changed, Deleted: c.Drift.Deleted},
		Siblings: c.Fabric.Siblings,
	}
	if d := c.Holds.Duration; d > 0 && d != catalog.DefaultHoldTime {
		s.HoldTime = durationpb.New(d)
	}
	if c.Headquarters() {
		s.Publish = &catalogv1.PublishSettings{
			Repositories: c.Publish.Repositories,
			Exclude:      c.Publish.Exclude,
			Existing:     c.Publish.Existing,
			Deletes:      c.Publish.Deletes,
			DeleteLimit:  uint32(c.Publish.DeleteLimit),
			Copies:       uint32(c.Publish.Copies),
			Digests:      c.Publish.Digests,
		}
	}
	return s
}
