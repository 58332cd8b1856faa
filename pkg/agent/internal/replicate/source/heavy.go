package source

import (
	"context"

	"golang.org/x/sync/semaphore"
)

const (
	// largeManifestSize is the size from which a manifest is large, in bytes. Most have some thousand.
	largeManifestSize = 256 << 10
	// maxLargeManifestBytes bounds the large manifests in memory, in bytes. To process one takes several times its size.
	maxLargeManifestBytes = 8 << 20
)

// ManifestLimiter limits the large manifests in memory. Small ones never wait.
type ManifestLimiter struct{ space *semaphore.Weighted }

// NewManifestLimiter returns a limit that is not used yet.
func NewManifestLimiter() ManifestLimiter {
	return ManifestLimiter{semaphore.NewWeighted(maxLargeManifestBytes)}
}

// Acquire waits until a manifest of some size may be in memory. done must be called when it no longer is.
func (l ManifestLimiter) Acquire(ctx context.Context, size int64) (done func(), err error) {
	if size < largeManifestSize {
		return func() {}, nil
	}
	size = min(size, maxLargeManifestBytes)
	if err := l.space.Acquire(ctx, size); err != nil {
		return nil, context.Cause(ctx)
	}
	return func() { l.space.Release(size) }, nil
}
