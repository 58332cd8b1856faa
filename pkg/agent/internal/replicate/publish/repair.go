package publish

import (
	"context"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// manifestDeleted handles a manifest that the registry no longer has. Images that contain it, and whose tag
// is still there, are delivered again. At headquarters its own tags are checked, since a registry may not report
// that they went with it.
func (p *Publisher) manifestDeleted(ctx context.Context, repo, digest string) error {
	if held, err := p.Store.Marked(repo, store.HasManifest, digest); err != nil || !held {
		return err
	}
	for record := range p.Desired.Catalog().Repository(repo) {
		rec := p.Desired.Project(record)
		ref, target := catalog.RefOf(rec), rec.GetTarget()
		if rec.GetDeleted() || catalog.Optional(rec) {
			continue
		}
		if target.GetDigest() == digest {
			if p.Config.Headquarters() {
				p.Queue.Add(queue.KeyOf(ref))
			}
			continue
		}
		if !p.Desired.Keeps(ref) || p.Refs.Pending(ref) != nil {
			continue
		}
		if !p.Content.IsUnder(ctx, &catalogv1.Record{Repository: repo, Target: target}, digest) {
			continue
		}
		if err := p.RepairLostManifest(ref, digest); err != nil {
			return err
		}
	}
	return nil
}

// RepairLostManifest delivers an image again of which the registry lost a manifest.
func (p *Publisher) RepairLostManifest(ref catalog.Ref, digest string) error {
	if err := p.Store.Forget(ref.Repository, digest); err != nil {
		return err
	}
	p.Events.Warning("Scrubbed", ref.String(), local.KindMissingManifest+" of "+digest+
		": the registry shows the tag, but lost a part of the image; delivered again")
	return p.Refs.RequestRepair(ref)
}
