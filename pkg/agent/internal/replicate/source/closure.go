package source

import (
	"context"
	"slices"
	"sync"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
)

// Closure is the set of all digests that belong to a target (an image or a referrer), including the digest of
// the target itself. The value is true for manifests and false for blobs. The set includes foreign layers, and
// also the SHA-512 digests by which referrers may name the manifests.
//
// It is a compact form of registry.Closure, which is the result of a survey (a walk through the manifests of a
// target), and has the descriptors with their sizes.
type Closure map[string]bool

func (c Closure) has(digest string) bool {
	_, has := c[digest]
	return has
}

// closureCache caches closures, which never change. It is emptied when it would exceed maxClosureDigests. The
// zero value is ready to use.
type closureCache struct {
	mu          sync.Mutex
	byKey       map[string]Closure // the keys come from closureKey
	digestCount int                // the total number of digests in byKey
}

// maxClosureDigests limits the total number of digests in a closureCache.
const maxClosureDigests = 500_000

func (c *closureCache) get(key string) Closure {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.byKey[key]
}

// Put adds a closure to the cache. A nil closure clears the entry, so that it is computed again when needed.
func (c *closureCache) Put(key string, closure Closure) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byKey == nil || c.digestCount+len(closure) > maxClosureDigests {
		c.byKey = map[string]Closure{}
		c.digestCount = 0
	}
	c.byKey[key] = closure
	c.digestCount += len(closure)
}

// Closure returns the closure of a target for the platforms that this site subscribes to. It reads manifests
// with get, unless the closure is cached.
func (l *Local) Closure(ctx context.Context, target *catalogv1.Descriptor, get registry.GetFunc) (Closure, error) {
	return l.closureFor(ctx, l.Platforms, target, get)
}

// closureKey returns the key in the cache for the closure of a target for the given platforms.
func closureKey(platforms registry.PlatformSelector, target string) string {
	if platforms.All() {
		return target
	}
	return target + " for " + platforms.String()
}

// closureFor returns the closure of a target for the given platforms, and caches it.
func (l *Local) closureFor(
	ctx context.Context, platforms registry.PlatformSelector, target *catalogv1.Descriptor, get registry.GetFunc,
) (Closure, error) {
	key := closureKey(platforms, target.GetDigest())
	if set := l.Closures.get(key); set != nil {
		return set, nil
	}

	set, err := readClosureSet(ctx, platforms, target, get)
	if err != nil {
		return nil, err
	}
	l.Closures.Put(key, set)
	return set, nil
}

// readClosureSet reads the manifests of a target with get, and returns its closure for the given platforms.
func readClosureSet(
	ctx context.Context, platforms registry.PlatformSelector, target *catalogv1.Descriptor, get registry.GetFunc,
) (Closure, error) {
	// The SHA-512 digests are computed from each manifest as the survey reads it.
	var sha512Digests []string
	getAndHash := func(ctx context.Context, digest string) (registry.Manifest, error) {
		m, err := get(ctx, digest)
		if err == nil {
			whole, shortened := digests.SHA512Names(m.Content)
			sha512Digests = append(sha512Digests, whole, shortened)
		}
		return m, err
	}
	survey, err := platforms.Survey(ctx, getAndHash, target)
	if err != nil {
		return nil, err
	}

	const asBlob, asManifest = false, true
	set := make(Closure, len(survey.Blobs)+len(survey.Foreign)+len(survey.Manifests))
	for _, b := range slices.Concat(survey.Blobs, survey.Foreign) {
		set[b.GetDigest()] = asBlob
	}
	for _, m := range survey.Manifests {
		set[m.Digest] = asManifest
	}
	for _, digest := range sha512Digests {
		set[digest] = asManifest
	}
	return set, nil
}

// IsUnder reports whether a digest is part of an image or a referrer of the record. It does not ask other
// sites, so it skips a target whose manifests this site lacks.
func (l *Local) IsUnder(ctx context.Context, rec *catalogv1.Record, digest string) bool {
	get := func(ctx context.Context, d string) (registry.Manifest, error) {
		m, err := l.ReadManifest(ctx, rec.GetRepository(), d)
		return registry.Manifest(m), err
	}

	for _, target := range desired.Targets(rec) {
		if target.GetDigest() == digest {
			return true
		}
		if set, err := l.Closure(ctx, target, get); err == nil && set.has(digest) {
			return true
		}
	}
	return false
}

// ClosureSize returns the total size in bytes of the record's image, with all its platforms. It returns 0 if
// the manifests are not in the cache. Unlike ContentSize, it never asks the registry.
func (l *Local) ClosureSize(rec *catalogv1.Record) int64 {
	get := func(_ context.Context, digest string) (registry.Manifest, error) {
		m, err := l.Store.PeekManifest(digest)
		return registry.Manifest(m), err
	}
	c, err := registry.PlatformSelector{}.Survey(context.Background(), get, rec.GetTarget())
	if err != nil {
		return 0
	}
	return closureBytes(c)
}

// closureBytes returns the bytes of the manifests and blobs of a closure.
func closureBytes(c registry.Closure) int64 {
	size := c.ManifestBytes
	for _, b := range c.Blobs {
		size += b.GetSize()
	}
	return size
}

// isLayer reports whether a cached closure of the target lists the digest as a blob.
func (l *Local) isLayer(target, digest string) bool {
	// The empty selector stands for all platforms.
	for _, p := range []registry.PlatformSelector{{}, l.Platforms} {
		if set := l.Closures.get(closureKey(p, target)); set.has(digest) {
			isManifest := set[digest]
			return !isManifest
		}
	}
	return false
}

// closureContaining returns the closure of the target in which the caller should look for the digests. It tries
// the closure for this site's platforms first, since that one needs fewer manifests. If a digest is not in there,
// it returns the closure for all platforms. The caller must still check that the result has the digests.
func (l *Local) closureContaining(
	ctx context.Context, digests []string, target *catalogv1.Descriptor, get registry.GetFunc,
) (Closure, error) {
	if !l.Platforms.All() {
		set, err := l.Closure(ctx, target, get)
		isMissing := func(digest string) bool { return !set.has(digest) }
		if err == nil && !slices.ContainsFunc(digests, isMissing) {
			return set, nil
		}
	}
	allPlatforms := registry.PlatformSelector{}
	return l.closureFor(ctx, allPlatforms, target, get)
}

// Survey returns the manifests and blobs of a target, with all its platforms. The result is empty if this site
// lacks any of the manifests.
func (l *Local) Survey(ctx context.Context, repo string, target *catalogv1.Descriptor) registry.Closure {
	get := func(ctx context.Context, digest string) (registry.Manifest, error) {
		m, err := l.ReadManifest(ctx, repo, digest)
		return registry.Manifest(m), err
	}
	c, err := registry.PlatformSelector{}.Survey(ctx, get, target)
	if err != nil {
		return registry.Closure{}
	}
	return c
}

// ContentSize returns the total size of a target, and the size of its largest blob. Both are 0 if this site
// lacks any of the manifests.
func (l *Local) ContentSize(ctx context.Context, repo string, target *catalogv1.Descriptor) (bytes, largest int64) {
	c := l.Survey(ctx, repo, target)
	for _, b := range c.Blobs {
		largest = max(largest, b.GetSize())
	}
	return closureBytes(c), largest
}
