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
	// Look for faults in the tree as it will be after the change, and in the settings for fetching on demand.
	fabricAfter := faults.FabricOf(change.draft.Result(), s.Config.Group)
	change.warn(fabricAfter.GroupConfigs(configs)...)
	change.warn(faults.OnDemand(configs, s.Node.Health().Sites)...)

	// Effects needs the blobs of each record to count the bytes that a group would fetch.
	blobsOf := func(r *catalogv1.Record) (blobs []*catalogv1.Descriptor) {
		for _, t := range catalog.Content(r) {
			blobs = append(blobs, s.Content.Survey(ctx, r.GetRepository(), t.Descriptor).Blobs...)
		}
		return blobs
	}
	effects, skippedGroups := desired.Effects(change.before, configs, blobsOf)
	for _, e := range effects {
		out := &adminv1.GroupEffect{
			Groups:       e.Groups,
			Fetched:      e.Fetched,
			FetchedBytes: e.Bytes,
			Removed:      e.Removed,
			// These tags are left in the registries, but no longer follow headquarters.
			Left: e.Unfollowed,
		}

		// Unless the documents allow removals, those may have to wait for approval. Waits is then the reason.
		if !configs.GetAllowRemovals() {
			out.Waits = causes.SubscriptionWaits(e.Loss).GetSummary()
		}
		change.effects = append(change.effects, out)
	}

	if len(skippedGroups) > 0 {
		const maxListedGroups = 5
		change.warn("the catalog is too large to compute what would change at " + phrase.List(skippedGroups, maxListedGroups))
	}
}
