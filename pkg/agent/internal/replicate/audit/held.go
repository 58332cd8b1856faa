package audit

import (
	"context"
	"errors"
	"fmt"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// heldContent is an image under a hold, which is an extra tag that protects it from garbage collection. The
// image is needed to undo a deletion, to resolve a conflict, or to repair a pin.
//
// This type does not cover the images that are held for a rollout. checkAhead checks those with their records.
type heldContent struct {
	// rec contains the ref, the target and its referrers, and the revision with which they are requested from
	// other sites.
	rec *catalogv1.Record
	// location is the repository that contains the hold tag: either the record's repository, or fanout's own,
	// registry.HeldRepository.
	location string
	// reason is a sentence for the operator that explains why the image is held.
	reason string
	// mayBeOnlyCopy is set if it is possible that no other site has the image.
	mayBeOnlyCopy bool
}

// listHeld returns the held content that this site still needs, in the order of repositories.
func (x *Auditor) listHeld(snap *catalog.Snapshot) (out []heldContent, _ error) {
	for repo := range snap.Repositories("**") {
		held, err := x.listHeldIn(snap, repo)
		if err != nil {
			return nil, err
		}
		out = append(out, held...)
	}
	return out, nil
}

// listHeldIn returns the held content of one repository that this site still needs.
func (x *Auditor) listHeldIn(snap *catalog.Snapshot, repo string) (out []heldContent, _ error) {
	heldDigests, err := x.Registry.HoldsFor(repo)
	if err != nil || len(heldDigests) == 0 {
		return nil, err
	}

	for rec := range snap.Repository(repo) {
		// Case 1: a deletion that can still be undone. The record of a deleted ref (a tombstone) still has the
		// last image as its target.
		hasHold := heldDigests[rec.GetTarget().GetDigest()]
		isUndoable := hasHold && catalog.Tombstone(rec) && x.Env.Now().Before(x.Desired.UndoUntil(rec))
		if isUndoable {
			out = append(out, heldContent{rec: rec, reason: "it is held so that its deletion can be undone"})
		}

		// Case 2: a pin whose content this site has fetched completely, which is what HasAhead reports.
		isDeliveredPin := hasHold && catalog.IsPin(rec) && x.Refs.HasAhead(rec)
		if isDeliveredPin {
			out = append(out, heldContent{
				rec:    x.Desired.Project(rec),
				reason: "it is held so that its pin can be repaired",
			})
		}

		// Case 3: a push to this site that has lost a conflict.
		for conflict := range snap.Conflicts(catalog.RefOf(rec)) {
			if conflict.GetSite() == x.Config.Site && heldDigests[conflict.GetTarget().GetDigest()] {
				out = append(out, heldContent{
					rec: &catalogv1.Record{
						Repository: repo,
						Tag:        rec.GetTag(),
						Target:     conflict.GetTarget(),
						Revision:   rec.GetRevision(),
					},
					reason:        "it is held because it lost a conflict that is not resolved yet",
					mayBeOnlyCopy: true,
				})
			}
		}
	}

	for i, h := range out {
		out[i].location = x.Registry.LocationOf(repo, h.rec.GetTarget().GetDigest())
	}
	return out, nil
}

// checkHeld checks held content and its hold tag. It returns an error only if ctx has ended.
func (c *checker) checkHeld(ctx context.Context, held heldContent) ([]local.Defect, error) {
	c.enterRepository(held.location)
	defects := &defectList{ref: catalog.RefOf(held.rec), note: "; " + held.reason}
	for _, target := range desired.Targets(held.rec) {
		if err := c.checkTarget(ctx, held.rec, target, defects.add); err != nil {
			return defects.items, err
		}
	}

	damage, err := c.checkHoldTag(ctx, held.rec.GetRepository(), held.rec.GetTarget().GetDigest())
	if damage != nil {
		defects.add(true /* isManifest */, held.rec.GetTarget().GetDigest(), damage)
	}
	return defects.items, err
}

// checkHoldTag checks the hold tag that protects a manifest of repo. It looks for the tag in the checker's
// current repository, which differs from repo if the hold is in registry.HeldRepository.
func (c *checker) checkHoldTag(ctx context.Context, repo, digest string) (*local.Damage, error) {
	hold := local.HoldRef(c.repo, repo, digest)
	name := hold.Tag
	if c.repo != repo {
		name = hold.String()
	}

	resolved, err := c.auditor.Registry.Resolve(ctx, hold.Repository, hold.Tag)
	switch {
	case ctx.Err() != nil:
		return nil, ctx.Err()
	case errors.Is(err, registry.ErrNotFound):
		return &local.Damage{
			Kind:   local.KindMissingTag,
			Reason: "the tag " + name + ", which protects it from garbage collection, is gone",
		}, nil
	case err == nil && resolved.GetDigest() != digest:
		return &local.Damage{
			Kind:   local.KindOtherDigest,
			Reason: "the tag " + name + ", which should protect it from garbage collection, shows " + resolved.GetDigest(),
		}, nil
	}
	// A tag that can't be read is no defect, because the content itself has been checked.
	return nil, nil
}

// RepairHolds delivers the held content of a ref again, with its hold tags, after the registry has lost it.
func (x *Auditor) RepairHolds(ctx context.Context, ref catalog.Ref) error {
	all, err := x.listHeldIn(x.Desired.Catalog(), ref.Repository)
	if err != nil {
		return err
	}

	for _, held := range all {
		if catalog.RefOf(held.rec) != ref {
			continue
		}

		err := x.HoldContent(ctx, &catalogv1.Record{
			Repository: ref.Repository,
			Tag:        ref.Tag,
			Revision:   held.rec.GetRevision(),
			Target:     held.rec.GetTarget(),
			Referrers:  held.rec.GetReferrers(),
		})
		isGoneEverywhere := errors.Is(err, transfer.ErrNotFound) ||
			errors.Is(err, transfer.ErrDenied) ||
			errors.Is(err, registry.ErrNotFound)
		if held.mayBeOnlyCopy && isGoneEverywhere {
			// Another attempt would not help, so the loss is reported and the repair continues.
			x.Events.Warning("Lost", ref.String(),
				fmt.Sprintf("%s: %s, and no other site has it", held.rec.GetTarget().GetDigest(), held.reason))
			continue
		}
		if err != nil {
			return fmt.Errorf("%s, %s: %w", held.rec.GetTarget().GetDigest(), held.reason, err)
		}
	}
	return nil
}
