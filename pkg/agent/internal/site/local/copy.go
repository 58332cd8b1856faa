package local

import (
	"context"
	"errors"
	"fmt"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
)

// imageParts lists the manifests and blobs of an image and of its referrers, such as signatures.
type imageParts struct {
	// manifests are digests in the order in which they can be pushed: children before their parents, and each
	// manifest before the referrers that name it as their subject.
	manifests []string
	blobs     []*registry.Descriptor
	// foreign are the layers that clients may download from elsewhere. The registry need not have them.
	foreign []*registry.Descriptor
}

// manifestGetter returns a function that reads a manifest from the store's cache, or else from a repository.
func (r *Registry) manifestGetter(repo string) registry.GetFunc {
	return func(ctx context.Context, digest string) (registry.Manifest, error) {
		if m, err := r.Store.Manifest(digest); err == nil {
			return registry.Manifest(m), nil
		}
		return r.Manifest(ctx, repo, digest)
	}
}

// partsOf lists the parts of an image in a repository. It leaves out referrers that are incomplete or invalid.
func (r *Registry) partsOf(ctx context.Context, repo, digest string) (parts imageParts, err error) {
	seen := map[string]bool{}

	// The queue starts with the image, and grows by the referrers of each manifest that is found.
	queue := []string{digest}
	for len(queue) > 0 && len(parts.manifests) < registry.MaxClosureManifests {
		next := queue[0]
		queue = queue[1:]

		// The closure is the manifest with all manifests and blobs below it, for this site's platforms.
		closure, err := r.Platforms.Survey(ctx, r.manifestGetter(repo), &registry.Descriptor{Digest: next})
		if err != nil {
			isBrokenReferrer := next != digest && !IsTemporary(err)
			if !isBrokenReferrer {
				return parts, err
			}
		}

		for _, blob := range closure.Blobs {
			if !seen[blob.GetDigest()] {
				seen[blob.GetDigest()] = true
				parts.blobs = append(parts.blobs, blob)
			}
		}
		parts.foreign = append(parts.foreign, closure.Foreign...)

		for _, m := range closure.Manifests {
			if seen[m.Digest] {
				continue
			}
			seen[m.Digest] = true
			parts.manifests = append(parts.manifests, m.Digest)

			// After a permanent error, the manifest counts as having no referrers.
			referrers, err := r.Referrers(ctx, repo, m.Digest)
			if IsTemporary(err) {
				return parts, err
			}
			for _, referrer := range referrers {
				queue = append(queue, referrer.GetDigest())
			}
		}
	}

	return parts, nil
}

// copyImage copies an image and its referrers from one repository of the registry to another, and returns
// their parts. It creates no tag. The blobs are mounted, so none is transferred.
func (r *Registry) copyImage(ctx context.Context, sourceRepo, destinationRepo, digest string) (imageParts, error) {
	parts, err := r.partsOf(ctx, sourceRepo, digest)
	if err != nil {
		return parts, err
	}

	// A foreign layer is copied only if the source repository has it.
	for _, foreign := range parts.foreign {
		_, err := r.CheckBlob(ctx, sourceRepo, foreign.GetDigest(), foreign.GetSize())
		if errors.Is(err, registry.ErrNotFound) {
			continue
		}
		if err != nil {
			return parts, err
		}
		parts.blobs = append(parts.blobs, foreign)
	}

	err = wait.Each(ctx, len(parts.blobs), func(ctx context.Context, i int) error {
		return r.mount(ctx, sourceRepo, destinationRepo, parts.blobs[i])
	})
	if err != nil {
		return parts, err
	}

	getManifest := r.manifestGetter(sourceRepo)
	for _, manifestDigest := range parts.manifests {
		m, err := getManifest(ctx, manifestDigest)
		if err != nil {
			return parts, err
		}
		if err := r.PutManifest(ctx, destinationRepo, manifestDigest, m); err != nil {
			return parts, err
		}
	}
	return parts, nil
}

// mount mounts a blob from one repository into another. It returns ErrNoMount if the registry asks for an
// upload instead.
func (r *Registry) mount(ctx context.Context, sourceRepo, destinationRepo string, b *registry.Descriptor) error {
	_, err := r.PushBlob(ctx, destinationRepo, b.GetDigest(), mountOnlyBlob(b.GetSize()), r.Store.Name(sourceRepo))
	if errors.Is(err, ErrNoMount) {
		// The registry may be unable to mount, or the account may lack the permission. A small upload tells the two
		// apart: if it is refused, that refusal is the better error.
		emptyDigest := registry.DigestOf([]byte(EmptyLayer))
		if _, refusal := r.PushBlob(ctx, destinationRepo, emptyDigest, InMemory(EmptyLayer)); refusal != nil {
			return refusal
		}
		return ErrNoMount
	}
	return err
}

// mountOnlyBlob is a registry.BlobSource that has a size, but no content. An attempt to upload it fails with
// ErrNoMount.
type mountOnlyBlob int64

func (b mountOnlyBlob) Size() int64                              { return int64(b) }
func (mountOnlyBlob) Wait(context.Context, int64) (int64, error) { return 0, ErrNoMount }
func (mountOnlyBlob) ReadAt([]byte, int64) (int, error)          { return 0, ErrNoMount }

// verifyParts returns an error unless a repository has all manifests and blobs of an image, and the blobs have
// the right sizes.
func (r *Registry) verifyParts(ctx context.Context, repo string, parts imageParts) error {
	for _, digest := range parts.manifests {
		if _, err := r.Resolve(ctx, repo, digest); err != nil {
			return err
		}
	}

	return wait.Each(ctx, len(parts.blobs), func(ctx context.Context, i int) error {
		b := parts.blobs[i]
		size, err := r.StatBlob(ctx, repo, b.GetDigest())
		if err == nil && size != b.GetSize() {
			err = fmt.Errorf("blob %s has %d bytes in %s, not %d", b.GetDigest(), size, repo, b.GetSize())
		}
		return err
	})
}
