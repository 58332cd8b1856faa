package publish

import (
	"context"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// An image can be promoted from one repository (the source) into another (the destination), and be signed in
// the source afterwards. The new signature must then reach the destination, too.
//
// As long as the source ref still has the image, its record gets the referrer, and the rollouts pass it on.
// But once the source ref points to another image, no record shows that the source repository has the promoted
// one. So the refs of the destination also search the source repository for referrers.

// promotedFrom returns the source refs from which an image was promoted into destinationRepo. It leaves out a
// source ref whose record still contains the image.
func (p *Publisher) promotedFrom(destinationRepo, digest string) []catalog.Ref {
	snap := p.Desired.Catalog()
	isImage := func(t catalog.Target) bool { return t.Descriptor.GetDigest() == digest }
	stillHasImage := func(source catalog.Ref) bool {
		rec, _ := snap.Get(source)
		return slices.ContainsFunc(catalog.Content(rec), isImage)
	}
	return slices.DeleteFunc(p.Promotions.Sources(snap, destinationRepo, digest), stillHasImage)
}

// queuePromoted handles a change of the referrers of the manifest subject in sourceRepo. It finds the images
// that were promoted from sourceRepo and contain subject, and queues their refs in the destination
// repositories.
func (p *Publisher) queuePromoted(ctx context.Context, sourceRepo, subject string) {
	snap := p.Desired.Catalog()
	for destinationRepo, promoted := range p.imagesPromotedFrom(snap, sourceRepo) {
		isPromoted := func(t catalog.Target) bool { return promoted[t.Descriptor.GetDigest()] }
		for rec := range snap.Repository(destinationRepo) {
			if slices.ContainsFunc(catalog.Content(rec), isPromoted) && p.Content.IsUnder(ctx, rec, subject) {
				p.Queue.Add(queue.Key{Repository: destinationRepo, Tag: rec.GetTag()})
			}
		}
	}
}

// imagesPromotedFrom returns, for each destination repository, the set of digests that were promoted into it
// from sourceRepo.
func (p *Publisher) imagesPromotedFrom(snap *catalog.Snapshot, sourceRepo string) map[string]map[string]bool {
	byDestination := map[string]map[string]bool{}
	for _, promotion := range p.Promotions.Of(snap, map[string]bool{sourceRepo: true}) {
		if promotion.From.Repository != sourceRepo {
			continue
		}
		destinationRepo := promotion.To.Repository
		if byDestination[destinationRepo] == nil {
			byDestination[destinationRepo] = map[string]bool{}
		}
		byDestination[destinationRepo][promotion.Target.GetDigest()] = true
	}
	return byDestination
}

// referrersAtSources returns the referrers that a ref's image has in its source repositories (see
// promotedFrom). The result has at most limit referrers that are new to rec. manifests are the manifests of
// the image. A source that can't be read is skipped, unless the whole registry is down.
func (p *Publisher) referrersAtSources(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, manifests []registry.Manifest, limit int,
) (found []*catalogv1.Descriptor, err error) {
	for _, sourceRef := range p.promotedFrom(ref.Repository, rec.GetTarget().GetDigest()) {
		atSource, err := p.FindReferrers(ctx, sourceRef, manifests, rec.GetReferrers(), limit-len(found))
		if err != nil {
			if ctx.Err() != nil || p.isRegistryDown(err) {
				return nil, err
			}
			// For example, the agent may no longer read the source. That must not block the referrers in the ref's
			// own repository.
			p.Logger.Warn("signatures were not looked for where an image was promoted from", "ref", ref.String(),
				"repository", sourceRef.Repository, "error", err)
			continue
		}
		// Several sources may have the same referrer.
		found = append(found, exceptFor(atSource.Found, found)...)
	}
	return found, nil
}
