package source

import (
	"context"

	"golang.org/x/sync/semaphore"
)

const (
	// largeManifestSize is the size in bytes from which a manifest counts as large. Most manifests have only a
	// few thousand bytes.
	largeManifestSize = 256 << 10
	// maxLargeManifestBytes limits the total size of the large manifests in memory. Processing a manifest
	// takes several times its size.
	maxLargeManifestBytes = 8 << 20
)

// ManifestLimiter limits the total size of the large manifests that are in memory at the same time. Small
// manifests never wait for it.
type ManifestLimiter struct{ space *semaphore.Weighted }

// NewManifestLimiter returns a limiter whose whole capacity is free.
func NewManifestLimiter() ManifestLimiter {
	return ManifestLimiter{semaphore.NewWeighted(maxLargeManifestBytes)}
}

// Acquire waits until a manifest of the given size may be loaded into memory. The caller must call done when
// it no longer needs the manifest.
func (l ManifestLimiter) Acquire(ctx context.Context, size int64) (done func(), err error) {
	if size < largeManifestSize {
		return func() {}, nil
	}

	// A manifest that exceeds the limit takes the whole capacity.
	size = min(size, maxLargeManifestBytes)
	if err := l.space.Acquire(ctx, size); err != nil {
		return nil, context.Cause(ctx)
	}
	return func() { l.space.Release(size) }, nil
}
