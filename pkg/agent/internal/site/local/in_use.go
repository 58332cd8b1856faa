package local

import (
	"context"
	"errors"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/store"
)

// Contains reports whether a repository has a tag or a digest, even if a rule of the registry forbids pulling
// it.
func (r *Registry) Contains(ctx context.Context, repo, reference string) (bool, error) {
	_, err := r.Resolve(ctx, repo, reference)
	switch {
	case err == nil, errors.Is(err, registry.ErrPullRule):
		return true, nil
	case IsClosed(err):
		// The repository can't have content here: it is in a proxy cache, or another repository has taken its name.
		return false, nil
	}
	return false, ignoreNotFound(err)
}

// CacheManifest returns a manifest from the store's cache. If the cache does not have it, CacheManifest reads
// it from the repository and adds it to the cache.
func (r *Registry) CacheManifest(ctx context.Context, repo, digest string) (registry.Manifest, error) {
	if m, err := r.Store.Manifest(digest); err == nil {
		return registry.Manifest(m), nil
	}
	m, err := r.Manifest(ctx, repo, digest)
	if err != nil {
		return m, err
	}
	return m, r.Store.PutManifests(store.Manifest(m))
}

// HoldInRepository puts a hold, a tag that protects an image from garbage collection, into the image's own
// repository. It reports whether the image is held, which is false if the repository does not have it. It copies
// nothing into the repository, so it can't reveal a staged image that is kept only in fanout's private repository.
func (r *Registry) HoldInRepository(ctx context.Context, repo, digest string) (bool, error) {
	location := repo // the repository that gets the hold's tag

	// A hold consists of a tag in the registry, and a record in the agent's store.
	isTagged, err := r.Contains(ctx, location, HoldTag(digest))
	if err != nil {
		return false, err
	}
	wasRecorded, err := r.HasHoldIn(location, repo, digest)
	if err != nil {
		return isTagged, err
	}

	if isTagged && wasRecorded {
		return true, nil
	}
	if isTagged {
		// A member that shares the registry has put the tag, or this agent did before it lost its data. So
		// only the record is missing, which BeginHold writes.
		return true, r.BeginHold(location, repo, digest)
	}

	if present, err := r.Contains(ctx, repo, digest); !present {
		return false, err
	}
	m, err := r.CacheManifest(ctx, repo, digest)
	if err != nil {
		return false, ignoreNotFound(err)
	}

	err = r.TagHold(ctx, location, repo, digest, m)
	if err == nil {
		return true, nil
	}
	if wasRecorded || IsTemporary(err) {
		return false, err
	}
	// The registry has refused the tag, but TagHold has already made a new record. Remove it, since a delivery
	// must not rely on this hold.
	return false, errors.Join(err, r.NoteLostHold(location, repo, digest))
}
