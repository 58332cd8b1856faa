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

// The scrub takes one repository at a time, in the order of the hashes of their names, so the catalog is its index. A
// pass reads each manifest for one list only, and no list is longer than a repository. A position is that hash and a
// digest. The checks of a repository are spread over the time from its hash to the next one.

// maxRecentBlobs bounds the blobs that the scrub remembers as read. Those that many repositories have stay among them.
const maxRecentBlobs = 50_000

// ScrubList yields the digests between two positions that lie under live records and held content.
func (x *Auditor) ScrubList(ctx context.Context, after, before string) iter.Seq[scrubItem] {
	repos := map[string]string{}
	for repo := range x.Desired.Catalog().Repositories("**") {
		if hash := digests.Hex(registry.DigestOf([]byte(repo))); hash > after || strings.HasPrefix(after, hash) {
			repos[hash] = repo
		}
	}
	hashes := slices.Sorted(maps.Keys(repos))
	return func(yield func(scrubItem) bool) {
		for i, hash := range hashes {
			if before != "" && hash >= before {
				return
			}
			begin := fraction(hash)
			end := 1.0
			if i+1 < len(hashes) {
				end = fraction(hashes[i+1])
			}
			from, begun := strings.CutPrefix(after, hash)
			if !begun {
				from = ""
			}
			add := func(ctx context.Context, w *window) { x.addContent(ctx, w, repos[hash]) }
			for it := range listSorted(ctx, x.Config.DataDir, x.Logger, from, add) {
				it.Prefix, it.Due = hash, begin+(end-begin)*fraction(it.Digest)
				if !yield(it) {
					return
				}
			}
		}
	}
}

// wasReadRecently reports whether the bytes of a blob were found correct for another repository a short time ago. A registry
// stores them once.
func (ic *ItemChecker) wasReadRecently(digest string) bool {
	if ic.recentlyRead == nil {
		ic.recentlyRead = lru.NewUnlocked[string, time.Time](maxRecentBlobs, nil)
	}
	at, ok := ic.recentlyRead.Get(digest)
	return ok && time.Since(at) < ic.Auditor.Config.Scrub.Interval/2
}

// withAllRepositories returns the item of a blob with all repositories that are known to have it. What is lost or damaged in
// one of them mostly is in all, and must not wait for their turns.
func (ic *ItemChecker) withAllRepositories(item scrubItem) scrubItem {
	own := item.Repos
	item.Prefix = ""
	item.Repos = slices.Clone(own)
	for _, repo := range ic.Auditor.repositoriesWith(digests.FromHex(item.Digest)) {
		if !slices.Contains(own, repo) {
			item.Repos = append(item.Repos, repo)
		}
	}
	return item
}
