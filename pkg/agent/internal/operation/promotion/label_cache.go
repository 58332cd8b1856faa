package promotion

import (
	"context"
	"errors"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/lru"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

const (
	// maxCachedLabels is the number of images in a LabelCache. That is enough for several rollouts of the largest size.
	maxCachedLabels = 4096
	// labelRetryInterval is the time after which a failed attempt to read the labels of an image is repeated.
	labelRetryInterval = 30 * time.Second
)

// LabelCache keeps the labels of images by digest. They never change, so an image that was read completely is not
// read again. A LabelCache is safe for concurrent use.
type LabelCache struct {
	entries lru.Cache[string, cachedLabels]
}

// cachedLabels is the result of one attempt to read the labels of an image.
type cachedLabels struct {
	image      *adminv1.ImageVersion
	isComplete bool
	readAt     time.Time
}

// NewLabelCache returns an empty cache.
func NewLabelCache() *LabelCache {
	return &LabelCache{entries: lru.New[string, cachedLabels](maxCachedLabels)}
}

// get returns what is known of an image, which may be only its digest. The caller may change the result.
func (c *LabelCache) get(digest string) (_ *adminv1.ImageVersion, isComplete bool) {
	entry, isCached := c.entries.Get(digest)
	if !isCached {
		return &adminv1.ImageVersion{Digest: digest}, false
	}
	return proto.CloneOf(entry.image), entry.isComplete
}

// isDue reports whether an image was never read, or whether it is time to repeat an attempt that has failed.
func (c *LabelCache) isDue(digest string) bool {
	entry, isCached := c.entries.Peek(digest)
	if !isCached {
		return true
	}
	return !entry.isComplete && time.Since(entry.readAt) >= labelRetryInterval
}

// readImageVersion returns the labels of an image, and reads them unless the cache has all of them. The caller may
// change the result.
func (pl *Planner) readImageVersion(ctx context.Context, repository, digest string) *adminv1.ImageVersion {
	if image, isComplete := pl.Labels.get(digest); isComplete {
		return image
	}

	image, isComplete := pl.readLabels(ctx, repository, digest)

	// If the caller has left, the failure says nothing about the registry. The next caller then tries at once.
	hasCallerLeft := errors.Is(ctx.Err(), context.Canceled)
	if isComplete || !hasCallerLeft {
		pl.Labels.entries.Add(digest, cachedLabels{image: proto.CloneOf(image), isComplete: isComplete, readAt: time.Now()})
	}
	return image
}
