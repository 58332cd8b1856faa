package audit

import (
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// scrubItem is a manifest or blob that the scrub must check. It is encoded as JSON when a window moves it to a
// temporary file.
type scrubItem struct {
	Digest   string   // the hex digits without the algorithm: see digests.Hex
	Manifest bool     // whether it is a manifest, and not a blob
	Size     int64    // the size of a blob in bytes
	Repos    []string // the repositories that should have it

	// Prefix is the hash of the repository's name. A pass (one scrub of the whole registry) checks the items
	// in the order of Prefix followed by Digest. That string is the item's position.
	Prefix string `json:"-"`
	// Due is the earliest point in a pass at which the item is checked, from 0 (its start) to 1 (its end).
	Due float64 `json:"-"`

	// Holds are the repositories for which a hold tag protects this manifest from garbage collection.
	Holds []string `json:",omitempty"`
	// Foreign has an entry for each repository in which the blob is only a foreign layer: one with a download
	// URL, which the registry need not store. The value names the image for which the layer is requested from
	// other sites.
	Foreign map[string]*transferv1.Purpose
}

// window collects items in a bounded amount of memory, so that listSorted can yield them in the order of their
// digests. When it is full, it moves its items to a temporary file. If it has no file or the write fails, it
// keeps only the items with the smallest digests. The others must then be collected in another window.
type window struct {
	// The window ignores all digests that are less than or equal to after, or greater than upTo. Both are hex
	// digits. upTo is empty, which means no bound, until the window has to drop items.
	after string
	upTo  string

	items map[string]*scrubItem // by scrubItem.Digest
	spill *spill                // nil if there is no temporary file
}

// hasDroppedItems reports whether the window has run out of room, so that another window must follow.
func (w *window) hasDroppedItems() bool { return w.upTo != "" }

// isBeyond reports whether a digest is in the range that the window has left to a later one.
func (w *window) isBeyond(hexDigest string) bool { return w.hasDroppedItems() && hexDigest > w.upTo }

// add records that repo must have the manifest or blob with the given digest.
func (w *window) add(digest string, isManifest bool, size int64, repo string) {
	item, isNewRepo := w.ensureItem(digest, isManifest, size, repo)
	if item != nil && !isNewRepo {
		// If the blob was added as a foreign layer before, it is no longer optional.
		delete(item.Foreign, repo)
	}
}

// addHold records that a manifest is held for a repository. Call it right after add for that manifest, because
// any other addition can move the manifest's item out of memory.
func (w *window) addHold(digest, repo string) {
	if item := w.items[digests.Hex(digest)]; item != nil && !slices.Contains(item.Holds, repo) {
		item.Holds = append(item.Holds, repo)
	}
}

// addForeign records that repo may have a foreign layer. It changes nothing if the blob was already added for
// repo.
func (w *window) addForeign(layer *catalogv1.Descriptor, repo string, purpose *transferv1.Purpose) {
	item, isNewRepo := w.ensureItem(layer.GetDigest(), false /* isManifest */, layer.GetSize(), repo)
	if !isNewRepo {
		return
	}

	if item.Foreign == nil {
		item.Foreign = map[string]*transferv1.Purpose{}
	}
	item.Foreign[repo] = purpose
}

// ensureItem returns the item of a digest, which it creates if necessary, and adds repo to it. isNewRepo
// reports whether the item did not have repo before. The item is nil if the digest is outside the bounds of
// the window.
func (w *window) ensureItem(digest string, isManifest bool, size int64, repo string) (item *scrubItem, isNewRepo bool) {
	// makeRoom sorts all items, and may keep scrubWindow of them. So let twice as many collect, to call it rarely.
	if len(w.items) >= 2*scrubWindow {
		w.makeRoom()
	}

	hexDigest := digests.Hex(digest)
	if hexDigest <= w.after || w.isBeyond(hexDigest) {
		return nil, false
	}

	item = w.items[hexDigest]
	if item == nil {
		item = &scrubItem{Digest: hexDigest, Manifest: isManifest, Size: size}
		w.items[hexDigest] = item
	}
	if !slices.Contains(item.Repos, repo) {
		item.Repos = append(item.Repos, repo)
		return item, true
	}
	return item, false
}

// makeRoom moves all items to the temporary file. If that is not possible, it keeps the scrubWindow smallest
// digests, drops the others, and lowers the upper bound of the window.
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

// sorted returns copies of the items in memory, sorted by digest.
func (w *window) sorted() []scrubItem {
	all := make([]scrubItem, 0, len(w.items))
	for _, it := range w.items {
		all = append(all, *it)
	}
	slices.SortFunc(all, func(a, b scrubItem) int { return strings.Compare(a.Digest, b.Digest) })
	return all
}
