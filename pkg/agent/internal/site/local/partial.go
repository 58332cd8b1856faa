package local

import (
	"context"
	"errors"

	"github.com/fanout-io/fanout/internal/registry"
)

// An image that has not arrived, or whose tag waits, has no manifest in the registry. So its private hold is a manifest of
// fanout's own that lists its blobs. The store calls that hold begun, so nothing expects the image there.

// HoldBlobs keeps the blobs that a repository has of an image from garbage collection. blobs has the sizes of all that
// the image has. It does nothing if the registry allows no private holds, or is embedded: that one asks what is needed.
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
	r.private.putCount++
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
		_ = r.DeleteManifest(ctx, location, previous) // else it is left to the garbage collection
	}
	return r.Store.AddSizedBlobs(location, mounted)
}

// mountPresent makes registry.HeldRepository have those of some blobs that a repository has, and returns all that it has.
func (r *Registry) mountPresent(ctx context.Context, repo string, blobs map[string]int64) (map[string]int64, error) {
	mounted := map[string]int64{}
	for digest, size := range blobs {
		_, err := r.StatBlob(ctx, registry.HeldRepository, digest)
		if has, _ := r.Store.HasBlob(repo, digest); has && err != nil && !IsTemporary(err) {
			err = r.mount(ctx, repo, registry.HeldRepository, &registry.Descriptor{Digest: digest, Size: size})
		}
		if err == nil {
			mounted[digest] = size
		} else if ignoreNotFound(err) != nil && !errors.Is(err, ErrNoMount) {
			return nil, err
		}
	}
	return mounted, nil
}

// deleteBlobList deletes the manifest that HoldBlobs has put for an image, if its hold shows one.
func (r *Registry) deleteBlobList(ctx context.Context, repo, digest string) error {
	if r.LocationOf(repo, digest) != repo {
		return nil
	}
	list, err := r.Observe(ctx, HoldRef(registry.HeldRepository, repo, digest))
	if err != nil || list == "" || list == digest {
		return err
	}
	return r.DeleteManifest(ctx, registry.HeldRepository, list)
}
