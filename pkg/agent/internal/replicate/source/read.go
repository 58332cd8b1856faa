package source

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/store"
)

// ReadClosure reads the manifest with the digest from this site's registry, and checks that the registry has
// all of its content for the platforms to which this site subscribes. It then records that content in the store.
//
// Recorded content is not checked again. The exceptions are a blob that may be damaged, and a blob that is
// recorded with another size: see local.Registry.IsBlobRecorded.
//
// ReadClosure returns the manifest's descriptor, which is nil if that manifest can't be read. It also returns the
// closure: all manifests and blobs of the image. The manifests in the closure have no Content, but are in the cache.
func (l *Local) ReadClosure(ctx context.Context, repo, digest string) (*catalogv1.Descriptor, registry.Closure, error) {
	return l.readClosure(ctx, repo, digest, l.Registry.CheckBlob)
}

// blobCheck is a function that returns the size that a blob has in the registry, as local.Registry.CheckBlob
// does.
type blobCheck func(ctx context.Context, repo, digest string, size int64) (int64, error)

// readClosure is ReadClosure with the given function for checking the blobs.
func (l *Local) readClosure(
	ctx context.Context, repo, digest string, check blobCheck,
) (*catalogv1.Descriptor, registry.Closure, error) {
	reader := &manifestReader{local: l, repo: repo}
	top, err := reader.read(ctx, digest)
	if err != nil {
		return nil, registry.Closure{}, err
	}
	target := &catalogv1.Descriptor{MediaType: top.MediaType, Digest: top.Digest, Size: int64(len(top.Content))}

	// Survey starts with the top manifest, which need not be read again.
	getPart := func(ctx context.Context, part string) (registry.Manifest, error) {
		if part == digest {
			return top, nil
		}
		return reader.read(ctx, part)
	}
	closure, err := l.Platforms.Survey(ctx, getPart, target)
	if err == nil {
		err = l.checkAndRecord(ctx, repo, closure, check)
	}
	return target, closure, asIncompleteError(reader.seenManifests, err)
}

// manifestReader reads the manifests of one image. It remembers which it has read, so that an error can name the
// part of the image that is missing.
type manifestReader struct {
	local *Local
	repo  string
	seen  []string // the digests of the manifests that were read
}

// read returns a manifest that the repository has, and caches it.
func (r *manifestReader) read(ctx context.Context, digest string) (registry.Manifest, error) {
	if m, ok := r.cached(digest); ok {
		r.seen = append(r.seen, digest)
		return m, nil
	}

	m, err := r.local.Registry.Manifest(ctx, r.repo, digest)
	if err != nil {
		return m, err
	}
	if err := r.local.Store.PutManifests(store.Manifest(m)); err != nil {
		return m, err
	}
	r.seen = append(r.seen, digest)
	return m, nil
}

// cached returns a manifest from the cache. ok is true only if the store confirms that this repository has it.
func (r *manifestReader) cached(digest string) (_ registry.Manifest, ok bool) {
	m, err := r.local.Store.Manifest(digest)
	if err != nil {
		return registry.Manifest{}, false
	}
	isInRepository, err := r.local.Store.Marked(r.repo, store.HasManifest, digest)
	return registry.Manifest(m), err == nil && isInRepository
}

// seenManifests yields the manifests that were read, as far as the cache still has them.
func (r *manifestReader) seenManifests(yield func(registry.Manifest) bool) {
	for _, digest := range r.seen {
		m, err := r.local.Store.Manifest(digest)
		if err != nil {
			continue
		}
		if !yield(registry.Manifest(m)) {
			return
		}
	}
}

// checkAndRecord checks that the registry has the blobs of a closure, and then records in the store that the
// repository has the blobs and the manifests. A foreign layer, which clients can download from a URL in the
// manifest, is skipped if it is missing or has a wrong size.
func (l *Local) checkAndRecord(ctx context.Context, repo string, closure registry.Closure, check blobCheck) error {
	var mu sync.Mutex
	sizes := map[string]int64{}
	group, groupCtx := errgroup.WithContext(ctx)
	group.SetLimit(wait.ParallelSteps)

	startCheck := func(b *catalogv1.Descriptor, isForeign bool) {
		if has, err := l.Registry.IsBlobRecorded(repo, b.GetDigest(), b.GetSize()); err == nil && has {
			return
		}
		group.Go(func() error {
			size, err := check(groupCtx, repo, b.GetDigest(), b.GetSize())
			hasWrongSize := err == nil && size != b.GetSize()
			isUnusable := errors.Is(err, registry.ErrNotFound) || hasWrongSize
			if isForeign && isUnusable {
				return nil
			}
			if err != nil {
				return err
			}

			mu.Lock()
			defer mu.Unlock()
			sizes[b.GetDigest()] = size
			return nil
		})
	}

	for _, b := range closure.Blobs {
		startCheck(b, false /* isForeign */)
	}
	for _, layer := range closure.Foreign {
		startCheck(layer, true /* isForeign */)
	}
	if err := group.Wait(); err != nil {
		return err
	}

	digests := make([]string, 0, len(closure.Manifests))
	for _, m := range closure.Manifests {
		digests = append(digests, m.Digest)
	}
	return errors.Join(l.Store.AddSizedBlobs(repo, sizes), l.Store.MarkManifests(repo, store.HasManifest, digests...))
}

// ReadToPublish is like ReadClosure, but for content that is about to be published. It also refuses two
// things:
//
//   - A manifest that lists a blob with a wrong size, because other sites could never fetch that blob.
//     (ReadClosure accepts this for published records, since sites that have the blob can serve the image.)
//   - The placeholder that some clients push to delete a tag: see placeholder.go.
func (l *Local) ReadToPublish(
	ctx context.Context, repo, digest string,
) (*catalogv1.Descriptor, registry.Closure, error) {
	target, closure, err := l.readClosure(ctx, repo, digest, l.checkByReading)
	if err == nil {
		err = l.checkSizes(ctx, repo, closure)
	}
	if err == nil {
		err = l.refusePlaceholder(ctx, repo, closure)
	}

	// A "not found" that names no missing part is about the top manifest itself.
	isExplained := errors.As(err, new(*causes.IncompleteError)) || errors.As(err, new(*causes.DamagedError))
	if errors.Is(err, registry.ErrNotFound) && !isExplained {
		err = &causes.IncompleteError{MissingPart: "the manifest " + digest, Err: err}
	}
	return target, closure, err
}

// checkSizes returns a *causes.SizeError if a manifest lists a blob with another size than it has in the
// registry.
func (l *Local) checkSizes(ctx context.Context, repo string, closure registry.Closure) error {
	for _, b := range closure.Blobs {
		size, known, err := l.Store.BlobSize(repo, b.GetDigest())
		if err != nil || !known {
			size, err = l.Registry.StatBlob(ctx, repo, b.GetDigest())
			if err != nil {
				return err
			}
		}

		if size != b.GetSize() {
			return &causes.SizeError{
				Manifest:     l.findManifestOfBlob(ctx, repo, closure.Manifests, b.GetDigest()),
				Blob:         b.GetDigest(),
				DeclaredSize: b.GetSize(),
				SizeDetail:   fmt.Sprintf("it has %d", size),
			}
		}
	}
	return nil
}

// findManifestOfBlob returns the digest of the first of the manifests that lists the blob, or "" if none does.
func (l *Local) findManifestOfBlob(ctx context.Context, repo string, manifests []registry.Manifest, blob string) string {
	for _, named := range manifests {
		m, err := l.ReadManifest(ctx, repo, named.Digest)
		if err != nil {
			continue
		}
		p, err := registry.ParseManifest(registry.Manifest(m))
		if err != nil {
			continue
		}

		for _, b := range slices.Concat(p.Blobs, p.Foreign) {
			if b.GetDigest() == blob {
				return m.Digest
			}
		}
	}
	return ""
}

// InvalidContent reports whether err means that the content itself is invalid, so that reading it elsewhere
// would not help. An error with which a registry has answered does not count.
func InvalidContent(err error) bool {
	if errors.As(err, new(*registry.Error)) {
		return false
	}
	return errors.Is(err, registry.ErrInvalid) || errors.Is(err, registry.ErrDigest)
}

// HasAll reports whether the registry has the manifest with the digest, and all of its content for the
// platforms to which this site subscribes.
func (l *Local) HasAll(ctx context.Context, repo, digest string) bool {
	_, _, err := l.ReadClosure(ctx, repo, digest)
	return err == nil
}
