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

// HoldInRepository puts a hold on an image in the image's own repository, from which clients pull it. It
// reports whether the image is held, which is false if the repository does not have it. It copies nothing into
// the repository, so it can't reveal a staged image that is kept only in fanout's private repository.
func (r *Registry) HoldInRepository(ctx context.Context, repo, digest string) (bool, error) {
	isTagged, err := r.Contains(ctx, repo, HoldTag(digest))
	if err != nil {
		return false, err
	}
	isRecorded, err := r.HasHoldIn(repo, repo, digest)
	if err != nil {
		return isTagged, err
	}

	if isTagged && isRecorded {
		return true, nil
	}
	if isTagged {
		// A member that shares the registry has put the tag, or this agent did before it lost its data. So
		// only the record is missing.
		return true, r.BeginHold(repo, repo, digest)
	}

	if present, err := r.Contains(ctx, repo, digest); !present {
		return false, err
	}
	m, err := r.CacheManifest(ctx, repo, digest)
	if err != nil {
		return false, ignoreNotFound(err)
	}

	// repo is both the location of the hold and the image's repository.
	err = r.TagHold(ctx, repo, repo, digest, m)
	if err != nil && !isRecorded && !IsTemporary(err) {
		// Remove the record that TagHold has made. A delivery must not rely on a hold that the registry has refused.
		err = errors.Join(err, r.NoteLostHold(repo, repo, digest))
	}
	return err == nil, err
}
