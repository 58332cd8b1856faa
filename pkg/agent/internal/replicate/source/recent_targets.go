package source

import (
	"sync"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// maxRecentTargets limits the number of images in recentTargets.
const maxRecentTargets = 1024

// recentTargets remembers the images that other sites have read most recently, so that they may finish reading
// them. A record lists only its last ten images, and a tag can move more often than that while one image
// crosses a slow link. The zero value is ready to use.
type recentTargets struct {
	mu      sync.Mutex
	targets lru.Cache[string, struct{}] // by ref and digest
}

// findAndRemember returns the descriptor of the record's image, former image or referrer with the given digest,
// or nil if there is none. It remembers each target that it returns, unless the tag is deleted. So it also finds
// a former image that has dropped out of the record's history while a site was reading it.
func (r *recentTargets) findAndRemember(rec *catalogv1.Record, digest string) *catalogv1.Descriptor {
	target := targetOf(rec, digest) // nil unless the record lists the digest
	if rec == nil || catalog.Tombstone(rec) {
		return target
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.targets == nil {
		r.targets = lru.NewUnlocked[string, struct{}](maxRecentTargets, nil)
	}

	key := catalog.RefOf(rec).String() + "@" + digest
	// Only a full history can have dropped an image.
	if target == nil && catalog.HistoryFull(rec) && r.targets.Contains(key) {
		target = &catalogv1.Descriptor{Digest: digest}
	}
	if target != nil {
		r.targets.Add(key, struct{}{})
	}
	return target
}
