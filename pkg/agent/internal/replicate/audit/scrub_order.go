package audit

import (
	"context"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
)

// This file defines the order of the scrub. An item is a manifest or blob to check, and a pass is one round
// over all items.
//
// The scrub takes one repository at a time, in the order of the hashes of their names. Within a repository, it
// takes the manifests and blobs in the order of their digests. So the position of an item is the hash of its
// repository (its Prefix), followed by its digest, both in hex. Read as a fraction between 0 and 1, a hash is
// a point in the pass. The checks of a repository are spread over the part of the pass between its hash and
// the hash of the next repository.
//
// With this order, the scrub needs no index besides the catalog. It lists and sorts the digests of only one
// repository at a time, so it does not have to read the manifests of all repositories to find the next item.

// maxRecentBlobs limits how many blobs the scrub remembers as recently read. The cache evicts the least
// recently used blob, so the blobs that many repositories share stay in it.
const maxRecentBlobs = 50_000

// ScrubList yields, in order, the manifests and blobs that this site's registry should have. It yields those
// whose position is greater than after, in the repositories whose hash is less than before. An empty bound
// sets no limit.
func (x *Auditor) ScrubList(ctx context.Context, after, before string) iter.Seq[scrubItem] {
	repoByHash := map[string]string{}
	for repo := range x.Desired.Catalog().Repositories("**") {
		hash := digests.Hex(registry.DigestOf([]byte(repo)))
		// Keep the repositories that the pass has not reached, and the one in which it has stopped.
		if hash > after || strings.HasPrefix(after, hash) {
			repoByHash[hash] = repo
		}
	}
	hashes := slices.Sorted(maps.Keys(repoByHash))

	return func(yield func(scrubItem) bool) {
		for i, hash := range hashes {
			if before != "" && hash >= before {
				return
			}

			// The repository is checked between these two fractions of the pass.
			begin := fraction(hash)
			end := 1.0
			if i+1 < len(hashes) {
				end = fraction(hashes[i+1])
			}

			// If after lies within this repository, the list resumes at its digest.
			resumeAfter := ""
			if digest, isWithin := strings.CutPrefix(after, hash); isWithin {
				resumeAfter = digest
			}

			walk := func(ctx context.Context, w *window) { x.addContent(ctx, w, repoByHash[hash]) }
			for item := range listSorted(ctx, x.Config.DataDir, x.Logger, resumeAfter, walk) {
				item.Prefix = hash
				item.Due = begin + (end-begin)*fraction(item.Digest)
				if !yield(item) {
					return
				}
			}
		}
	}
}

// wasReadRecently reports whether the scrub has found the bytes of a blob correct within the last half
// interval. With this order, a blob comes up once for each repository that has it. But a registry stores it only
// once, so it need not be read again.
func (ic *ItemChecker) wasReadRecently(digest string) bool {
	if ic.recentlyRead == nil {
		ic.recentlyRead = lru.NewUnlocked[string, time.Time](maxRecentBlobs, nil)
	}
	at, ok := ic.recentlyRead.Get(digest)
	return ok && time.Since(at) < ic.Auditor.Config.Scrub.Interval/2
}

// withAllRepositories extends the item of a blob to all repositories that have the blob, according to the
// store. A blob that is damaged in one repository is usually damaged in all of them, so they are repaired
// together.
func (ic *ItemChecker) withAllRepositories(item scrubItem) scrubItem {
	own := item.Repos
	item.Repos = slices.Clone(own)
	for _, repo := range ic.Auditor.repositoriesWith(digests.FromHex(item.Digest)) {
		if !slices.Contains(own, repo) {
			item.Repos = append(item.Repos, repo)
		}
	}
	return item
}
