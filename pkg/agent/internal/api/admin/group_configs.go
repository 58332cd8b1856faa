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

// GroupConfigs returns the Group documents, which are the settings that headquarters gives to groups. Each
// group has its own copy of them, so the call is never forwarded.
func (s *CatalogHandlers) GroupConfigs(
	context.Context, *adminv1.GroupConfigsRequest,
) (*adminv1.GroupConfigsResponse, error) {
	if err := s.Node.CheckReplayed(); err != nil {
		return nil, err
	}
	return &adminv1.GroupConfigsResponse{Configs: s.Node.Catalog().GroupConfigs()}, nil
}

// previewGroupConfigs adds a preview of the new Group documents in configs to a change of the settings. The
// preview consists of warnings about faults, and of the effects: how much each group would fetch or remove.
func (s *SettingsHandlers) previewGroupConfigs(
	ctx context.Context, change *settingsChange, configs *catalogv1.GroupConfigs,
) {
	change.warn(faults.FabricOf(change.draft.Result(), s.Config.Group).GroupConfigs(configs)...)
	change.warn(faults.OnDemand(configs, s.Node.Health().Sites)...)

	blobsOf := func(r *catalogv1.Record) (blobs []*catalogv1.Descriptor) {
		for _, t := range catalog.Content(r) {
			blobs = append(blobs, s.Content.Survey(ctx, r.GetRepository(), t.Descriptor).Blobs...)
		}
		return blobs
	}
	effects, skipped := desired.Effects(change.before, configs, blobsOf)
	for _, e := range effects {
		out := &adminv1.GroupEffect{
			Groups:       e.Groups,
			Fetched:      e.Fetched,
			FetchedBytes: e.Bytes,
			Removed:      e.Removed,
			// Unfollowed counts the tags that stay in the registries, but no longer follow headquarters.
			Left: e.Unfollowed,
		}

		// Waits is the reason why the removals would wait for approval, and is empty if they would not.
		if !configs.GetAllowRemovals() {
			out.Waits = causes.SubscriptionWaits(e.Loss).GetSummary()
		}
		change.effects = append(change.effects, out)
	}

	if len(skipped) > 0 {
		const maxListedGroups = 5
		change.warn("the catalog is too large to compute what would change at " + phrase.List(skipped, maxListedGroups))
	}
}
