package desired

import (
	"slices"
	"sync"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

// repositoryCache caches a value for each repository that is computed from the repository's records in one
// snapshot. A sweep of the registry needs the same value for every tag or hold of a repository.
//
// The cache has room for only a few repositories, and is emptied when it is full or the snapshot changes. So
// callers should process one repository after another. It is safe for concurrent use.
type repositoryCache[T any] struct {
	mu     sync.Mutex
	snap   *catalog.Snapshot // the snapshot from which the values were computed
	values map[string]T
}

// get returns the value for a repository. If the value is not cached, get calls find with the cache locked.
func (c *repositoryCache[T]) get(snap *catalog.Snapshot, repo string, find func(*catalog.Snapshot, string) T) T {
	const maxEntries = 64

	c.mu.Lock()
	defer c.mu.Unlock()

	if c.snap != snap {
		c.snap = snap
		c.values = map[string]T{}
	}
	if value, ok := c.values[repo]; ok {
		return value
	}

	if len(c.values) >= maxEntries {
		c.values = map[string]T{}
	}
	value := find(snap, repo)
	c.values[repo] = value
	return value
}

// RecordsOfImage returns the records of a repository that refer to an image in any way: as their target, as
// the image for some groups (a release), as an earlier target, in a purge, in a conflict, or as an image that
// a freeze keeps. The result is shared and must not be modified.
func (v *View) RecordsOfImage(snap *catalog.Snapshot, repo, digest string) []*catalogv1.Record {
	return v.recordsByDigest.get(snap, repo, indexByDigest)[digest]
}

// indexByDigest maps each digest to the records of a repository that refer to it, as RecordsOfImage defines
// that.
func indexByDigest(snap *catalog.Snapshot, repo string) map[string][]*catalogv1.Record {
	index := map[string][]*catalogv1.Record{}
	for rec := range snap.Repository(repo) {
		digests := slices.Concat([]string{rec.GetTarget().GetDigest()}, rec.GetHistory(), rec.GetLifecycle().GetPurged())
		for _, r := range rec.GetReleases() {
			digests = append(digests, r.GetTarget().GetDigest())
		}
		for c := range snap.Conflicts(catalog.RefOf(rec)) {
			digests = append(digests, c.GetTarget().GetDigest())
		}
		for _, t := range snap.FrozenContent(catalog.RefOf(rec)) {
			digests = append(digests, t.Descriptor.GetDigest())
		}

		slices.Sort(digests)
		for _, d := range slices.Compact(digests) {
			index[d] = append(index[d], rec)
		}
	}
	return index
}
