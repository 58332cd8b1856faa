package deliver

import (
	"context"
	"errors"

	"github.com/fanout-io/fanout/internal/registry"
)

// A team's project in Harbor is created with its first image, even a staged one, so that a promotion can check
// its quota. But if somebody deletes the project later, a private hold does not create it again. A private hold
// is a tag in fanout's own repository, registry.HeldRepository, which keeps an image that waits for its release.

// ensureProject creates the project that the delivery needs, if it is missing.
func (d *delivery) ensureProject(ctx context.Context) error {
	if err := d.closeProject(ctx); err != nil {
		return err
	}

	// For a private hold, the team's project is only created if the repository has never existed here.
	isPrivateHold := d.progress.repo != d.ref.Repository
	if isPrivateHold && d.hadRepository() {
		return d.deliverer.Registry.EnsureRepository(ctx, d.progress.repo)
	}
	return d.deliverer.Registry.EnsureRepository(ctx, d.ref.Repository)
}

// closeProject makes the project of the ref private if the settings require that. It returns an error as long
// as the project is still public, so that the image is not put there.
func (d *delivery) closeProject(ctx context.Context) error {
	if d.deliverer.CloseProject == nil {
		return nil
	}
	return d.deliverer.CloseProject(ctx, d.ref.Repository)
}

// hadRepository reports whether the catalog or the store shows that this site's registry has had the
// repository of the ref.
func (d *delivery) hadRepository() bool {
	snap := d.deliverer.Desired.Catalog()
	site := d.deliverer.Config.Site
	record, _ := snap.Get(d.ref)
	// The registry has had the repository if the tag was pushed here, or if it has deleted the tag (the tag
	// has "lapsed").
	if record.GetOrigin() == site || snap.Lapsed(d.ref, site) {
		return true
	}

	hasTags, _ := d.deliverer.Refs.HasTags(d.ref.Repository) // if the store fails, a later step ends the attempt
	return hasTags
}

// wasProjectDeleted reports whether the registry has had the ref's repository, but now lacks its whole project.
func (d *delivery) wasProjectDeleted(ctx context.Context) bool {
	if !d.hadRepository() {
		return false
	}
	_, err := d.deliverer.Registry.Resolve(ctx, d.ref.Repository, d.wanted.GetTarget().GetDigest())
	return errors.Is(err, registry.ErrNoProject)
}

// holdLocation returns the repository for the hold of the image. If the team's project was deleted at a Harbor
// of headquarters, that is the private repository for holds, regardless of the setting holds.staged.
func (d *delivery) holdLocation(ctx context.Context) (string, error) {
	deliverer := d.deliverer
	repo := d.ref.Repository
	digest := d.wanted.GetTarget().GetDigest()
	location, err := deliverer.Registry.LocationAhead(ctx, repo, digest)
	if err != nil || location != repo {
		return location, err
	}

	isHeadquartersHarbor := deliverer.Config.Headquarters() && deliverer.Config.Registry.Type == registry.TypeHarbor
	if !isHeadquartersHarbor || !deliverer.Desired.MayHoldPrivately() {
		return repo, nil
	}
	if d.wasProjectDeleted(ctx) && deliverer.Registry.TryPrivateHolds(ctx) == nil {
		return registry.HeldRepository, nil
	}
	return repo, nil
}
