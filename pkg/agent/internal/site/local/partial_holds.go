package local

import (
	"context"
	"errors"

	"github.com/fanout-io/fanout/internal/registry"
)

// This file puts holds on images of which the registry has only blobs. Such a hold is private: its tag is in
// registry.HeldRepository, fanout's own repository, from which clients don't pull.
//
// An image has no manifest in the registry while it is still arriving, or while its tag waits. So the tag of
// its private hold points to a "blob list": a manifest of fanout's own that has these blobs as its layers. The
// store records such a hold as HoldBegun, so no code expects to find the image itself there.

// HoldBlobs protects the blobs of an image that a repository already has from garbage collection. blobs maps
// the digests of all the image's blobs to their sizes.
//
// It does nothing if the image already has a private hold, or if the registry does not allow private holds. It
// also does nothing for the embedded registry, whose garbage collection asks the agent which blobs are needed.
func (r *Registry) HoldBlobs(ctx context.Context, repo, digest string, blobs map[string]int64) error {
	const location = registry.HeldRepository
	if r.Embedded != nil {
		return nil
	}
	if isHeld := r.LocationOf(repo, digest) == location; isHeld {
		return nil
	}
	if allowed, err := r.allowsPrivate(ctx); !allowed {
		return err
	}

	if err := r.BeginHold(location, repo, digest); err != nil {
		return err
	}
	mounted, err := r.mountPresent(ctx, repo, blobs)
	if err != nil || len(mounted) == 0 {
		return err
	}
	return r.putBlobList(ctx, repo, digest, mounted)
}

// putBlobList points the tag of an image's private hold to a list of the mounted blobs, and deletes the list
// that it replaces.
func (r *Registry) putBlobList(ctx context.Context, repo, digest string, mounted map[string]int64) error {
	const location = registry.HeldRepository

	// A Releaser, which deletes private holds, takes the same lock. putCount tells it that its list of tags is
	// out of date.
	if err := r.private.tagLock.Lock(ctx); err != nil {
		return err
	}
	defer r.private.tagLock.Unlock()
	r.private.putCount++

	hold := HoldRef(location, repo, digest)
	list := ownManifest(mounted, "io.fanout.hold", hold.Tag)
	previous, err := r.Observe(ctx, hold)
	if err != nil {
		return err
	}
	if previous == digest || previous == list.Digest {
		return nil // the tag already points to the image itself, or to the same list
	}

	if err := r.PutOwnManifest(ctx, location, hold.Tag, list); err != nil {
		return err
	}
	if previous != "" {
		// If this fails, the old list is left to the garbage collection.
		_ = r.DeleteManifest(ctx, location, previous)
	}
	return r.Store.AddSizedBlobs(location, mounted)
}

// mountPresent mounts into registry.HeldRepository each of the given blobs that repo has. It returns the given
// blobs that registry.HeldRepository has afterwards. Both maps have the sizes by digest.
func (r *Registry) mountPresent(ctx context.Context, repo string, blobs map[string]int64) (map[string]int64, error) {
	mounted := map[string]int64{}
	for digest, size := range blobs {
		err := r.ensureMounted(ctx, repo, digest, size)
		switch {
		case err == nil:
			mounted[digest] = size
		case errors.Is(err, registry.ErrNotFound), errors.Is(err, ErrNoMount):
			// Skip a blob that is missing or can't be mounted.
		default:
			return nil, err
		}
	}
	return mounted, nil
}

// ensureMounted mounts a blob from repo into registry.HeldRepository, unless it is there already. It returns nil
// only if that repository has the blob afterwards.
func (r *Registry) ensureMounted(ctx context.Context, repo, digest string, size int64) error {
	_, statErr := r.StatBlob(ctx, registry.HeldRepository, digest)
	isInRepo, _ := r.Store.HasBlob(repo, digest)
	switch {
	case statErr == nil:
		return nil
	case IsTemporary(statErr), !isInRepo:
		return statErr
	}
	return r.mount(ctx, repo, registry.HeldRepository, &registry.Descriptor{Digest: digest, Size: size})
}

// deleteBlobList deletes the blob list that HoldBlobs has put for an image, if the tag of the private hold
// points to such a list.
func (r *Registry) deleteBlobList(ctx context.Context, repo, digest string) error {
	if r.isHeldPrivately(repo, digest) {
		return nil // the hold of the whole image has been put, so its tag points to no list
	}

	tagged, err := r.Observe(ctx, HoldRef(registry.HeldRepository, repo, digest))
	if err != nil {
		return err
	}
	if tagged == "" || tagged == digest {
		return nil // the tag is missing, or points to the image itself
	}
	return r.DeleteManifest(ctx, registry.HeldRepository, tagged)
}
