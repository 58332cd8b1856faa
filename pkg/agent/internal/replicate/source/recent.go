package source

import (
	"sync"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// maxRecentRoots bounds recentRoots.
const maxRecentRoots = 1024

// recentRoots remembers the images that other sites have read last. A record names only its last ten images, and a tag
// can move more often than that while one image crosses a slow link. The zero value is ready to use.
type recentRoots struct {
	mu    sync.Mutex
	roots lru.Cache[string, struct{}] // by ref and digest
}

// rootOf is the function rootOf, but also finds a former target that has left the history while it was being read.
func (r *recentRoots) rootOf(rec *catalogv1.Record, digest string) *catalogv1.Descriptor {
	root := rootOf(rec, digest)
	if rec == nil || catalog.Tombstone(rec) {
		return root
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.roots == nil {
		r.roots = lru.NewUnlocked[string, struct{}](maxRecentRoots, nil)
	}
	key := catalog.RefOf(rec).String() + "@" + digest
	if root == nil && catalog.HistoryFull(rec) && r.roots.Contains(key) {
		root = &catalogv1.Descriptor{Digest: digest}
	}
	if root != nil {
		r.roots.Add(key, struct{}{})
	}
	return root
}
