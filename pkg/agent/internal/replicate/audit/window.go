package audit

import (
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// scrubItem is a digest that the catalog contains. A spill writes it as JSON.
type scrubItem struct {
	Digest   string // without the algorithm: see digests.Hex
	Manifest bool
	Size     int64
	Repos    []string
	// Prefix is the part of its position before the digest: see scrub_order.go.
	Prefix string `json:"-"`
	// Due is the part of a pass after which it is checked, if that is later than its position says.
	Due float64 `json:"-"`
	// Holds are the repositories for which this manifest is held.
	Holds []string `json:",omitempty"`
	// Foreign has, for repositories in which this is a foreign layer that may be missing, the purpose for requesting it.
	Foreign map[string]*transferv1.Purpose
}

// window collects digests, and moves them to a file if there are many. If it can't, it keeps the first ones.
type window struct {
	after string
	items map[string]*scrubItem
	upTo  string // digests after it are not needed; empty: all are
	spill *spill // nil: there is none
}

// add adds a digest of a repository.
func (w *window) add(digest string, isManifest bool, size int64, repo string) {
	if it, fresh := w.ensureItem(digest, isManifest, size, repo); !fresh && it != nil {
		delete(it.Foreign, repo) // something needs it
	}
}

// addHold notes that a manifest, which was just added, is held for a repository.
func (w *window) addHold(digest, repo string) {
	if it := w.items[digests.Hex(digest)]; it != nil && !slices.Contains(it.Holds, repo) {
		it.Holds = append(it.Holds, repo)
	}
}

// addForeign adds a foreign layer, which may be missing.
func (w *window) addForeign(layer *catalogv1.Descriptor, repo string, purpose *transferv1.Purpose) {
	it, fresh := w.ensureItem(layer.GetDigest(), false, layer.GetSize(), repo)
	if !fresh {
		return
	}
	if it.Foreign == nil {
		it.Foreign = map[string]*transferv1.Purpose{}
	}
	it.Foreign[repo] = purpose
}

// ensureItem returns the item of a digest, or nil outside of the window, and whether the repository is new to it.
func (w *window) ensureItem(digest string, isManifest bool, size int64, repo string) (it *scrubItem, fresh bool) {
	if len(w.items) >= 2*scrubWindow {
		w.makeRoom()
	}
	d := digests.Hex(digest)
	if d <= w.after || w.upTo != "" && d > w.upTo {
		return nil, false
	}
	it = w.items[d]
	if it == nil {
		it = &scrubItem{Digest: d, Manifest: isManifest, Size: size}
		w.items[d] = it
	}
	if !slices.Contains(it.Repos, repo) {
		it.Repos = append(it.Repos, repo)
		return it, true
	}
	return it, false
}

// makeRoom makes room in memory.
func (w *window) makeRoom() {
	all := w.sorted()
	if w.spill != nil && w.spill.write(all) {
		clear(w.items)
		return
	}
	for _, it := range all[scrubWindow:] {
		delete(w.items, it.Digest)
	}
	w.upTo = all[scrubWindow-1].Digest
}

func (w *window) sorted() []scrubItem {
	all := make([]scrubItem, 0, len(w.items))
	for _, it := range w.items {
		all = append(all, *it)
	}
	slices.SortFunc(all, func(a, b scrubItem) int { return strings.Compare(a.Digest, b.Digest) })
	return all
}
