package source

import (
	"context"

	"golang.org/x/sync/semaphore"
)

const (
	// heavyManifest is the size from which a manifest is large, in bytes. Most have some thousand.
	heavyManifest = 256 << 10
	// heavyTogether bounds the large manifests in memory, in bytes. To process one takes several times its size.
	heavyTogether = 8 << 20
)

// Heavy limits the large manifests in memory. Small ones never wait.
type Heavy struct{ space *semaphore.Weighted }

// NewHeavy returns a limit that is not used yet.
func NewHeavy() Heavy { return Heavy{semaphore.NewWeighted(heavyTogether)} }

// Take waits until a manifest of some size may be in memory. done must be called when it no longer is.
func (h Heavy) Take(ctx context.Context, size int64) (done func(), err error) {
	if size < heavyManifest {
		return func() {}, nil
	}
	size = min(size, heavyTogether)
	if err := h.space.Acquire(ctx, size); err != nil {
		return nil, context.Cause(ctx)
	}
	return func() { h.space.Release(size) }, nil
}
