package source

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/upgrade"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/naming"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// Local is the Source for the content at this site: the cache of manifests in the store, and the registry. It
// also keeps closures (the sets of digests that belong to images) and small blobs in memory.
//
// A staged image may be "held privately". It then waits in fanout's own repository, registry.HeldRepository,
// instead of the repository that its record names.
type Local struct {
	Registry *local.Registry // nil at a witness, which has no registry
	Checks   *local.Checks   // reports whether the registry works
	Store    naming.Store
	// Programs are the programs of fanout on this machine. It may be nil.
	Programs *upgrade.Programs
	// CatalogName returns the repository of the catalog that has a name in the registry, if there is one.
	CatalogName     func(name string) (repo string, ok bool)
	Platforms       registry.PlatformSelector // the platforms that this site subscribes to
	ManifestLimiter ManifestLimiter
	Logger          *slog.Logger

	Closures closureCache
	small    smallBlobs
}

// Manifest implements Source. If the cache lacks the manifest, it asks the registry only if that may have it.
func (l *Local) Manifest(ctx context.Context, req transfer.Request) (Manifest, error) {
	m, err := l.Store.Manifest(req.Digest)
	if errors.Is(err, store.ErrNotFound) && l.mayHaveManifest(req) {
		m, err = l.ReadManifest(ctx, req.Repository, req.Digest)
	}
	return Manifest{Manifest: registry.Manifest(m)}, err
}

// mayHaveManifest reports whether the registry may have a requested manifest: either its image is held privately,
// or the store lists the manifest in the repository.
func (l *Local) mayHaveManifest(req transfer.Request) bool {
	// Root is the digest of the image or referrer that contains the manifest.
	if l.isHeldPrivately(req.Repository, req.Root) {
		return true
	}
	isIndexed, err := l.IsIndexed(req.Repository, req.Digest)
	return err == nil && isIndexed
}

// Has implements Source.
func (l *Local) Has(_ context.Context, req transfer.Request) (bool, error) {
	return l.Store.HasBlob(req.Repository, req.Digest)
}

// Open implements Source. It finds nothing, because a delivery mounts the blobs that the registry has.
func (l *Local) Open(context.Context, transfer.Request, func() error) (Blob, error) {
	return nil, transfer.ErrNotFound
}

// ReadManifest returns a manifest from the cache or from this site's registry. It caches a manifest that it
// has read from the registry, and records in the store that the repository has it.
func (l *Local) ReadManifest(ctx context.Context, repo, digest string) (store.Manifest, error) {
	m, err := l.Store.Manifest(digest)
	if !errors.Is(err, store.ErrNotFound) {
		return m, err
	}
	if l.Registry == nil {
		return m, fmt.Errorf("manifest %s: %w", digest, transfer.ErrNotFound)
	}

	fromRegistry, err := l.Registry.Manifest(ctx, repo, digest)
	if l.Registry.MayBeHeld(repo, err) {
		// The repository lacks the manifest, but its image may be held privately. The store must then list the
		// manifest in that repository.
		repo = registry.HeldRepository
		fromRegistry, err = l.Registry.Manifest(ctx, repo, digest)
	}
	if err != nil {
		return m, fmt.Errorf("manifest %s: %w", digest, transferError(err))
	}

	m = store.Manifest(fromRegistry)
	if err := l.cacheManifest(m); err != nil {
		return m, err
	}
	// As in cacheManifest, a full disk is no error.
	if err := l.Store.MarkManifests(repo, store.HasManifest, digest); err != nil && !errors.Is(err, store.ErrNoSpace) {
		return m, err
	}
	return m, nil
}

// cacheManifest adds a manifest to the cache. A full disk is no error, since the caller can use the manifest
// without the cache.
func (l *Local) cacheManifest(m store.Manifest) error {
	err := l.Store.PutManifests(m)
	if errors.Is(err, store.ErrNoSpace) {
		l.Logger.Debug("a manifest was not cached", "digest", m.Digest, "error", err)
		return nil
	}
	return err
}

// HasWholeImage reports whether this site has all content of an image or a referrer, according to the store. p
// names the repository, and has the digest in Root.
//
// The result is false while the registry is down. It is also false if the site subscribes only to some
// platforms, since a missing layer may then belong to another platform.
func (l *Local) HasWholeImage(p *transferv1.Purpose) bool {
	if l.Registry == nil || !l.Platforms.All() || l.Checks.State().Err != nil {
		return false
	}

	hasManifest, err := l.Store.Marked(p.GetRepository(), store.HasManifest, p.GetRoot())
	if err == nil && hasManifest {
		return true
	}
	return l.isHeldPrivately(p.GetRepository(), p.GetRoot())
}

// isHeldPrivately reports whether an image or a referrer of repo waits in registry.HeldRepository instead.
func (l *Local) isHeldPrivately(repo, target string) bool {
	return l.Registry.LocationOf(repo, target) != repo
}

// IsIndexed reports whether the store lists a manifest in a repository of this site's registry.
func (l *Local) IsIndexed(repo, digest string) (bool, error) { return l.Store.MayHold(repo, digest) }

// SpoolBlob puts a blob into the spool, the agent's disk cache. It does nothing if the spool already has the
// blob.
func (l *Local) SpoolBlob(digest string, size int64, content io.Reader) error {
	ingest, err := l.Store.Spool().Ingest(digest, size)
	if errors.Is(err, store.ErrExists) {
		return nil
	}
	if err != nil {
		return err
	}
	defer ingest.Close()

	// The spool checks and resumes a blob in pieces, so write it in that unit.
	pieces := bufio.NewWriterSize(io.NewOffsetWriter(ingest, 0), store.PieceSize)
	if _, err := pieces.ReadFrom(content); err != nil {
		return err
	}
	if err := pieces.Flush(); err != nil {
		return err
	}
	return ingest.Commit()
}
