package publish

import (
	"context"
	"errors"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// handleDeletedContent handles a manifest or a blob that the registry no longer has. It requests the repair of
// each delivered image that contains it.
//
// If the digest is the image of a tag, and not only a part of it, the tag was probably deleted with it. No repair
// is requested then. Headquarters queues the ref instead, since a registry may not report the tag's deletion.
func (p *Publisher) handleDeletedContent(ctx context.Context, repo, digest string) error {
	kind, err := p.kindOfLoss(ctx, repo, digest)
	if err != nil || kind == "" {
		return err
	}

	for record := range p.Desired.Catalog().Repository(repo) {
		projected := p.Desired.Project(record)
		ref := catalog.RefOf(projected)
		target := projected.GetTarget()
		// An optional record has expired, so no site needs its image.
		if projected.GetDeleted() || catalog.Optional(projected) {
			continue
		}
		if target.GetDigest() == digest {
			if p.Config.Headquarters() {
				p.Queue.Add(queue.KeyOf(ref))
			}
			continue
		}

		// Repair only an image that the group keeps, and that is not already pending.
		if !p.Desired.Keeps(ref) || p.Refs.Pending(ref) != nil {
			continue
		}
		// The record is reduced to its image, so that the parts of referrers do not match.
		if !p.Content.IsUnder(ctx, &catalogv1.Record{Repository: repo, Target: target}, digest) {
			continue
		}
		if err := p.repairLost(ref, kind, digest); err != nil {
			return err
		}
	}
	return nil
}

// kindOfLoss finds out what the registry has lost, since a notification names only a digest. The caller has
// checked that the registry has no manifest with that digest. The result is local.KindMissingManifest,
// local.KindMissingBlob, or "" if nothing that the store knows of is missing.
func (p *Publisher) kindOfLoss(ctx context.Context, repo, digest string) (string, error) {
	hadManifest, err := p.Store.Marked(repo, store.HasManifest, digest)
	if err != nil {
		return "", err
	}
	if hadManifest {
		return local.KindMissingManifest, nil
	}

	if hadBlob, err := p.Store.HasBlob(repo, digest); err != nil || !hadBlob {
		return "", err
	}
	if _, err := p.Registry.StatBlob(ctx, repo, digest); !errors.Is(err, registry.ErrNotFound) {
		return "", err
	}
	return local.KindMissingBlob, nil
}

// RepairLostManifest requests that the image of a ref is delivered again, because the registry has lost one of
// its manifests.
func (p *Publisher) RepairLostManifest(ref catalog.Ref, digest string) error {
	return p.repairLost(ref, local.KindMissingManifest, digest)
}

// repairLost forgets that the registry had a manifest or a blob, and requests that the image of a ref is
// delivered again.
func (p *Publisher) repairLost(ref catalog.Ref, kind, digest string) error {
	if err := p.Store.Forget(ref.Repository, digest); err != nil {
		return err
	}
	p.Events.Warning("Scrubbed", ref.String(), kind+" of "+digest+
		": the registry shows the tag, but lost a part of the image; delivered again")
	return p.Refs.RequestRepair(ref)
}
