package audit

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"iter"
	"log/slog"
	"os"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// The scrub, which reads all content of the registry in the background, checks the manifests and blobs of a repository
// in the order of their digests. This file sorts them. It collects them in a window (see window.go), a buffer of
// limited size that has one scrubItem for each digest.

// listSorted calls walk, which adds digests to a window, and yields an item for each digest that is greater
// than after, in ascending order.
//
// There may be more digests than fit into memory, so this is an external merge sort. Whenever the window is
// full, it writes its items as a sorted run to a temporary file in dir. After the walk, the runs are merged.
//
// If the file fails, for example on a full disk, listSorted continues without it. A window then keeps only the
// smallest digests, and walk is called again for each further window. That is slower, but yields the same
// items.
func listSorted(
	ctx context.Context, dir string, log *slog.Logger, after string, walk func(context.Context, *window),
) iter.Seq[scrubItem] {
	return func(yield func(scrubItem) bool) {
		tempFile := &spill{dir: dir}
		defer tempFile.close()

		lastYielded := after // the last digest that was yielded
		for {
			w := &window{after: lastYielded, items: map[string]*scrubItem{}, spill: tempFile}
			walk(ctx, w)
			if ctx.Err() != nil {
				return
			}

			for item := range tempFile.merge(w.sorted()) {
				if w.isBeyond(item.Digest) {
					break // The list has gaps from here on. The next walk fills them.
				}
				lastYielded = item.Digest
				if !yield(item) {
					return
				}
			}

			fileFailed := tempFile != nil && tempFile.err != nil
			if !fileFailed && !w.hasDroppedItems() {
				return
			}
			if fileFailed {
				log.Warn("sorting digests in a temporary file failed; the scrub is slower", "error", tempFile.err)
			}

			// The list is incomplete, so walk again, now without the file.
			tempFile = nil
		}
	}
}

// spill is a temporary file for the items that do not fit into memory. It contains sorted runs of items,
// encoded as JSON, one run after the other.
type spill struct {
	dir  string   // the directory in which the file is created
	file *os.File // nil until the first write
	size int64    // the number of bytes written, which is the offset of the next run
	runs []*sortedRun

	// err is the error of the first write or read that failed. Nothing is written after it.
	err error
}

// sortedRun is a cursor over a list of items that is sorted by digest.
type sortedRun struct {
	// head is the current item. It is valid after the first call of advance, until ended is set.
	head  scrubItem
	ended bool
	// next reads the next item into its argument. It returns io.EOF at the end of the run.
	next func(*scrubItem) error
}

// advance makes the next item the head, or marks the run as ended.
func (r *sortedRun) advance() error {
	r.head = scrubItem{}
	err := r.next(&r.head)
	if errors.Is(err, io.EOF) {
		r.ended = true
		return nil
	}
	return err
}

// write appends the sorted items to the file as a new run. The first call creates the file. If ok is false,
// s.err has the error.
func (s *spill) write(items []scrubItem) (ok bool) {
	if s.file == nil && s.err == nil {
		s.file, s.err = os.CreateTemp(s.dir, "scrub-")
		if s.err == nil {
			// The open file stays usable without its name, and a crash leaves nothing behind.
			s.err = os.Remove(s.file.Name())
		}
	}
	if s.err != nil {
		return false
	}

	var buf bytes.Buffer
	encoder := json.NewEncoder(&buf)
	for _, item := range items {
		if err := encoder.Encode(item); err != nil {
			s.err = err
			return false
		}
	}
	if _, err := s.file.Write(buf.Bytes()); err != nil {
		s.err = err
		return false
	}

	// Each run reads its own section of the file.
	runSize := int64(buf.Len())
	decoder := json.NewDecoder(io.NewSectionReader(s.file, s.size, runSize))
	next := func(item *scrubItem) error { return decoder.Decode(item) }
	s.runs = append(s.runs, &sortedRun{next: next})
	s.size += runSize
	return true
}

// merge merges the runs in the file with the sorted items that are still in memory, and yields the result in
// order. If several runs contain the same digest, their items are combined into one. If a read fails, merge
// sets s.err and stops. s may be nil.
func (s *spill) merge(inMemory []scrubItem) iter.Seq[scrubItem] {
	if s == nil || len(s.runs) == 0 {
		return slices.Values(inMemory)
	}

	runs := append(s.runs, newMemoryRun(inMemory))
	return func(yield func(scrubItem) bool) {
		for _, run := range runs {
			if err := run.advance(); err != nil {
				s.err = err
				return
			}
		}

		for {
			runs = slices.DeleteFunc(runs, func(run *sortedRun) bool { return run.ended })
			if len(runs) == 0 {
				return
			}
			item, err := takeSmallest(runs)
			if err != nil {
				s.err = err
				return
			}
			if item != nil && !yield(*item) {
				return
			}
		}
	}
}

// takeSmallest advances each run whose head has the smallest digest, and returns these heads combined into one
// item.
func takeSmallest(runs []*sortedRun) (*scrubItem, error) {
	smallest := slices.MinFunc(runs, compareHeads).head.Digest
	combined := window{items: map[string]*scrubItem{}} // a window combines the items of one digest
	for _, run := range runs {
		if run.head.Digest != smallest {
			continue
		}
		combined.addItem(run.head)
		if err := run.advance(); err != nil {
			return nil, err
		}
	}
	return combined.items[smallest], nil
}

// newMemoryRun returns a run over sorted items in memory.
func newMemoryRun(items []scrubItem) *sortedRun {
	next := func(item *scrubItem) error {
		if len(items) == 0 {
			return io.EOF
		}
		*item = items[0]
		items = items[1:]
		return nil
	}
	return &sortedRun{next: next}
}

// compareHeads orders runs by the digests of their current items.
func compareHeads(a, b *sortedRun) int {
	return strings.Compare(a.head.Digest, b.head.Digest)
}

// addItem adds an item that another window has collected. If w already has an item with the same digest, their
// repositories and holds are combined.
func (w *window) addItem(item scrubItem) {
	digest := digests.FromHex(item.Digest)
	for _, repo := range item.Repos {
		if purpose := item.Foreign[repo]; purpose != nil {
			w.addForeign(&catalogv1.Descriptor{Digest: digest, Size: item.Size}, repo, purpose)
		} else {
			w.add(digest, item.Manifest, item.Size, repo)
		}
	}

	for _, repo := range item.Holds {
		w.addHold(digest, repo)
	}
}

// close closes the file, if one was created. That frees its disk space.
func (s *spill) close() {
	if s.file != nil {
		_ = s.file.Close() // The error does not matter, because the content is no longer needed.
	}
}
