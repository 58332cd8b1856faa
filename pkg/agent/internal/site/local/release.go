package local

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
)

// tagListTTL is how long a Releaser uses its list of tags. The list must expire because another member may put
// holds into a shared storage.
const tagListTTL = time.Minute

// Releaser releases, that is, removes, a series of holds. A hold is a tag in one of two locations: in the
// image's own repository or, as a private hold with a copy of the image, in registry.HeldRepository.
//
// Private holds can share manifests, so releasing one requires a list of the manifests that the others need. A
// Releaser reads that list once and reuses it for the following holds.
type Releaser struct {
	*Registry

	// manifestsByTag maps each tag of registry.HeldRepository to the digests of the manifests that it holds.
	manifestsByTag map[string][]string
	// holdCounts maps the digest of a manifest to a count that is positive while any tag holds the manifest.
	holdCounts map[string]int

	// putCountAtListing is the number of private holds that had been put (privateHolds.putCount) when the tags
	// were listed. listedAt is the time of that listing.
	putCountAtListing int
	listedAt          time.Time
}

// Releaser returns a new Releaser, for one pass over the holds.
func (r *Registry) Releaser() *Releaser { return &Releaser{Registry: r} }

// Release removes the recorded holds of a digest from both locations. It is not an error if there is no hold.
func (r *Releaser) Release(ctx context.Context, repo, digest string) (errs error) {
	for _, location := range []string{registry.HeldRepository, repo} {
		state, err := r.holdState(location, repo, digest)
		if state != HoldAbsent {
			err = r.ReleaseIn(ctx, location, repo, digest)
		}
		errs = errors.Join(errs, err)
	}
	return errs
}

// ReleaseIn removes a hold from one location, even if the store has no record of it.
//
// In shadow mode the agent normally leaves the registry unchanged. ReleaseIn removes the hold even then,
// because Harbor's replication would copy the hold to other registries.
func (r *Releaser) ReleaseIn(ctx context.Context, location, repo, digest string) error {
	ctx = registry.ForCleanup(ctx)
	if isPrivateLocation(location, repo) {
		return r.releasePrivate(ctx, repo, digest)
	}
	return r.releaseInRepository(ctx, repo, digest)
}

// releasePrivate removes a private hold. No retention rule cleans up registry.HeldRepository, so it also
// deletes the image's manifests, unless another hold needs them.
func (r *Releaser) releasePrivate(ctx context.Context, repo, digest string) error {
	if err := r.private.tagLock.Lock(ctx); err != nil {
		return err
	}
	defer r.private.tagLock.Unlock()

	if err := r.refreshTags(ctx); err != nil {
		return err
	}

	hold := HoldRef(registry.HeldRepository, repo, digest)
	if manifests, ok := r.manifestsByTag[hold.Tag]; ok {
		// The tag may point to a placeholder manifest that lists only the image's blobs. That is deleted, too.
		if err := r.deleteBlobList(ctx, repo, digest); IsTemporary(err) {
			return err
		}
		if err := r.DeleteTag(ctx, hold.Repository, hold.Tag); ignoreNotFound(err) != nil {
			return err
		}

		delete(r.manifestsByTag, hold.Tag)
		for _, d := range manifests {
			r.holdCounts[d]--
		}
	}

	// Only a temporary error stops the release. If the account may not delete the manifests, they are left to
	// the garbage collection.
	if err := r.deleteUnheld(ctx, digest); IsTemporary(err) {
		return err
	}
	return r.Store.PutValue(holdKey(hold.Repository, repo, digest), nil /* deletes the record */)
}

// refreshTags fills manifestsByTag and holdCounts from the registry, unless they are still up to date. The
// caller must hold privateHolds.tagLock.
func (r *Releaser) refreshTags(ctx context.Context) error {
	if r.putCountAtListing == r.private.putCount && time.Since(r.listedAt) < tagListTTL {
		return nil
	}

	listed, err := r.PrivateTags(ctx)
	if err != nil {
		return err
	}

	manifestsByTag := map[string][]string{}
	holdCounts := map[string]int{}
	for tag := range listed {
		manifests, err := r.manifestsHeldBy(ctx, tag)
		if err != nil {
			return err
		}
		manifestsByTag[tag] = manifests
		for _, d := range manifests {
			holdCounts[d]++
		}
	}

	r.manifestsByTag = manifestsByTag
	r.holdCounts = holdCounts
	r.putCountAtListing = r.private.putCount
	r.listedAt = time.Now()
	return nil
}

// manifestsHeldBy returns the digests of the manifests that a tag of registry.HeldRepository holds. It returns
// none if the tag is not a hold.
func (r *Releaser) manifestsHeldBy(ctx context.Context, tag string) ([]string, error) {
	// A tag's name contains the digest that it holds, so the result of an earlier listing is still right.
	if known := r.manifestsByTag[tag]; known != nil {
		return known, nil
	}
	held := HeldDigest(tag)
	if held == "" {
		return nil, nil
	}

	top := &registry.Descriptor{Digest: held}
	closure, err := r.Platforms.Survey(ctx, r.manifestGetter(registry.HeldRepository), top)
	if IsTemporary(err) {
		return nil, err
	}

	// After any other error the closure may be empty. The tag holds its top manifest even then.
	manifests := []string{held}
	for _, m := range closure.Manifests {
		manifests = append(manifests, m.Digest)
	}
	return manifests, nil
}

// deleteUnheld deletes the manifests of an image and of its referrers from registry.HeldRepository, except for
// the manifests that another hold needs.
func (r *Releaser) deleteUnheld(ctx context.Context, digest string) error {
	const location = registry.HeldRepository
	parts, err := r.partsOf(ctx, location, digest)
	if errors.Is(err, registry.ErrNotFound) {
		parts.manifests, err = r.remainingManifests(ctx, location, digest)
	}
	if err != nil {
		return err
	}

	unheld := r.unheldAmong(ctx, parts.manifests)

	// Delete in reverse order: referrers before their subjects, and parents before their children.
	for _, manifestDigest := range slices.Backward(unheld) {
		if err := r.deleteReferrerList(ctx, manifestDigest); err != nil {
			return err
		}
		if err := r.DeleteManifest(ctx, location, manifestDigest); ignoreNotFound(err) != nil {
			return err
		}
	}

	// Remove the deleted manifests and the image's blobs from the store's record of the repository's content.
	toForget := unheld
	for _, blob := range parts.blobs {
		toForget = append(toForget, blob.GetDigest())
	}
	return r.Store.ForgetAll(r.Store.Name(location), toForget...)
}

// unheldAmong returns those of the given manifests that need not stay in registry.HeldRepository. A manifest
// stays if a hold needs it. A referrer, such as a signature, also stays if its subject stays. So manifests must
// list each subject before its referrers.
func (r *Releaser) unheldAmong(ctx context.Context, manifests []string) (unheld []string) {
	stays := map[string]bool{}
	getManifest := r.manifestGetter(registry.HeldRepository)
	for _, digest := range manifests {
		// A manifest that can't be read counts as having no subject.
		m, _ := getManifest(ctx, digest)
		parsed, _ := registry.ParseManifest(m)
		subject := parsed.Subject.GetDigest()

		subjectStays := r.holdCounts[subject] > 0 || stays[subject]
		stays[digest] = r.holdCounts[digest] > 0 || subjectStays
		if !stays[digest] {
			unheld = append(unheld, digest)
		}
	}
	return unheld
}

// deleteReferrerList deletes the list of a manifest's referrers from registry.HeldRepository. Only registries without
// the referrers API have such a list, under a fallback tag. A list that can't be resolved is skipped.
func (r *Releaser) deleteReferrerList(ctx context.Context, subject string) error {
	tag := registry.FallbackTag(subject)
	if _, ok := r.manifestsByTag[tag]; !ok {
		return nil
	}

	list, err := r.Resolve(ctx, registry.HeldRepository, tag)
	if err != nil {
		return nil
	}
	return ignoreNotFound(r.DeleteManifest(ctx, registry.HeldRepository, list.GetDigest()))
}

// remainingManifests returns the digests of the manifests that are left of an incomplete image, children
// before their parents.
func (r *Releaser) remainingManifests(ctx context.Context, repo, digest string) (remains []string, _ error) {
	queue := []string{digest}
	for i := 0; i < min(len(queue), registry.MaxClosureManifests); i++ {
		m, err := r.manifestGetter(repo)(ctx, queue[i])
		if errors.Is(err, registry.ErrNotFound) {
			continue
		}
		if err != nil {
			return nil, err
		}
		remains = append(remains, queue[i])

		parsed, _ := registry.ParseManifest(m) // an invalid manifest has no children
		for _, child := range parsed.Children {
			if !slices.Contains(queue, child.GetDigest()) {
				queue = append(queue, child.GetDigest())
			}
		}
	}

	slices.Reverse(remains)
	return remains, nil
}
