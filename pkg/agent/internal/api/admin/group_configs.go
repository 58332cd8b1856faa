package admin

import (
	"context"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// GroupConfigs implements adminv1.AdminServiceServer. Each group has its own copy of them.
func (s *CatalogHandlers) GroupConfigs(context.Context, *adminv1.GroupConfigsRequest) (*adminv1.GroupConfigsResponse, error) {
	if err := s.Node.CheckReplayed(); err != nil {
		return nil, err
	}
	return &adminv1.GroupConfigsResponse{Configs: s.Node.Catalog().GroupConfigs()}, nil
}

// previewGroupConfigs adds the warnings and the effects of some documents to a change.
func (s *SettingsHandlers) previewGroupConfigs(ctx context.Context, c *settingsChange, all *catalogv1.GroupConfigs) {
	c.warn(faults.FabricOf(c.draft.Result(), s.Config.Group).GroupConfigs(all)...)
	c.warn(faults.OnDemand(all, s.Node.Health().Sites)...)
	effects, skipped := desired.Effects(c.before, all, func(r *catalogv1.Record) (blobs []*catalogv1.Descriptor) {
		for _, t := range catalog.Content(r) {
			blobs = append(blobs, s.Content.Survey(ctx, r.GetRepository(), t.Descriptor).Blobs...)
		}
		return blobs
	})
	for _, e := range effects {
		out := &adminv1.GroupEffect{
			Groups:       e.Groups,
			Fetched:      e.Fetched,
			FetchedBytes: e.Bytes,
			Removed:      e.Removed,
			Left:         e.Left,
		}
		if !all.GetAllowRemovals() {
			out.Waits = causes.SubscriptionWaits(e.Loss).GetSummary()
		}
		c.effects = append(c.effects, out)
	}
	if len(skipped) > 0 {
		c.warn("the catalog is too large to compute what would change at " + phrase.List(skipped, 5))
	}
}
