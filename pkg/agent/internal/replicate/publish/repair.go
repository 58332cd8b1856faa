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
// each delivered image that has it as a part.
func (p *Publisher) handleDeletedContent(ctx context.Context, repo, digest string) error {
	kind, err := p.kindOfLoss(ctx, repo, digest)
	if err != nil || kind == "" {
		return err
	}

	for record := range p.Desired.Catalog().Repository(repo) {
		projected := p.Desired.Project(record) // the record as it applies to this site's group
		ref := catalog.RefOf(projected)
		target := projected.GetTarget()
		// An optional record has expired, so no site needs its image.
		if projected.GetDeleted() || catalog.Optional(projected) {
			continue
		}

		switch {
		case target.GetDigest() == digest:
			// The whole image is gone, so the tag was probably deleted with it, and no repair is requested.
			// Headquarters queues the ref, since a registry may not report the tag's deletion.
			if p.Config.Headquarters() {
				p.Queue.Add(queue.KeyOf(ref))
			}
		case p.needsRepair(ctx, ref, target, digest):
			if err := p.repairLost(ref, kind, digest); err != nil {
				return err
			}
		}
	}
	return nil
}

// needsRepair reports whether the image of a ref must be delivered again, because it contains a lost manifest or
// blob.
func (p *Publisher) needsRepair(ctx context.Context, ref catalog.Ref, image *catalogv1.Descriptor, lostDigest string) bool {
	if !p.Desired.Keeps(ref) {
		return false // The group's subscription does not select the tag.
	}
	if p.Refs.Pending(ref) != nil {
		return false // The site already has work to do for the ref.
	}
	// IsUnder would also search the referrers of a record, so it gets a record that has only the image.
	return p.Content.IsUnder(ctx, &catalogv1.Record{Repository: ref.Repository, Target: image}, lostDigest)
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
	_, err = p.Registry.StatBlob(ctx, repo, digest)
	if errors.Is(err, registry.ErrNotFound) {
		return local.KindMissingBlob, nil
	}
	return "", err // err is nil if the registry still has the blob.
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
