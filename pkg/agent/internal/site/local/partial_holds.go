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
	if r.Embedded != nil || r.LocationOf(repo, digest) == location {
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

	if err := r.private.tagLock.Lock(ctx); err != nil {
		return err
	}
	defer r.private.tagLock.Unlock()
	// This tells a Releaser that its list of tags is out of date.
	r.private.putCount++

	// Leave the tag alone if it already points to the image itself or to the same list.
	hold := HoldRef(location, repo, digest)
	list := ownManifest(mounted, "io.fanout.hold", hold.Tag)
	previous, err := r.Observe(ctx, hold)
	if err != nil || previous == digest || previous == list.Digest {
		return err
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
		_, err := r.StatBlob(ctx, registry.HeldRepository, digest)
		isInRepo, _ := r.Store.HasBlob(repo, digest)
		needsMount := err != nil && !IsTemporary(err)
		if isInRepo && needsMount {
			err = r.mount(ctx, repo, registry.HeldRepository, &registry.Descriptor{Digest: digest, Size: size})
		}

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

// deleteBlobList deletes the blob list that HoldBlobs has put for an image, if the tag of the private hold
// points to such a list.
func (r *Registry) deleteBlobList(ctx context.Context, repo, digest string) error {
	// If the private hold of the whole image has been put, its tag points to no list.
	if r.LocationOf(repo, digest) != repo {
		return nil
	}
	list, err := r.Observe(ctx, HoldRef(registry.HeldRepository, repo, digest))
	if err != nil || list == "" || list == digest {
		return err
	}
	return r.DeleteManifest(ctx, registry.HeldRepository, list)
}
