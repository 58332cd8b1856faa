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
		s := &spill{dir: dir}
		defer s.close()
		for at := after; ; s = nil {
			w := &window{after: at, items: map[string]*scrubItem{}, spill: s}
			walk(ctx, w)
			if ctx.Err() != nil {
				return
			}
			for it := range s.merge(w.sorted()) {
				if w.upTo != "" && it.Digest > w.upTo {
					break
				}
				at = it.Digest
				if !yield(it) {
					return
				}
			}
			if s != nil && s.err != nil {
				log.Warn("sorting digests in a temporary file failed; the scrub is slower", "error", s.err)
			} else if w.upTo == "" {
				return
			}
		}
	}
}

// spill is a temporary file for the items that do not fit into memory. It contains sorted runs of items,
// encoded as JSON, one run after the other.
type spill struct {
	dir  string
	file *os.File // nil until the first write
	size int64
	runs []*sortedRun
	err  error // of the first write or read that failed
}

// sortedRun is a cursor over a list of items that is sorted by digest.
type sortedRun struct {
	head scrubItem
	next func(*scrubItem) error // io.EOF at the end
}

// write appends the sorted items to the file as a new run, and reports whether that succeeded. The first call
// creates the file.
func (s *spill) write(items []scrubItem) bool {
	if s.file == nil && s.err == nil {
		if s.file, s.err = os.CreateTemp(s.dir, "scrub-"); s.err == nil {
			s.err = os.Remove(s.file.Name()) // so that a crash leaves nothing behind
		}
	}
	var buf bytes.Buffer
	for i, enc := 0, json.NewEncoder(&buf); i < len(items) && s.err == nil; i++ {
		s.err = enc.Encode(items[i])
	}
	if s.err == nil {
		_, s.err = s.file.Write(buf.Bytes())
	}
	if s.err != nil {
		return false
	}
	dec := json.NewDecoder(io.NewSectionReader(s.file, s.size, int64(buf.Len())))
	s.runs = append(s.runs, &sortedRun{next: func(it *scrubItem) error { return dec.Decode(it) }})
	s.size += int64(buf.Len())
	return true
}

// merge merges the runs in the file with the sorted items that are still in memory, and yields the result in
// order. If several runs contain the same digest, their items are combined into one. If a read fails, merge
// sets s.err and stops. s may be nil.
func (s *spill) merge(rest []scrubItem) iter.Seq[scrubItem] {
	if s == nil || len(s.runs) == 0 {
		return slices.Values(rest)
	}
	runs := append(s.runs, &sortedRun{next: func(it *scrubItem) error {
		if len(rest) == 0 {
			return io.EOF
		}
		*it = rest[0]
		rest = rest[1:]
		return nil
	}})
	return func(yield func(scrubItem) bool) {
		for at := ""; ; { // the heads are empty at first
			w := window{items: map[string]*scrubItem{}}
			for i, r := range runs {
				if r.head.Digest != at {
					continue
				}
				w.addItem(r.head)
				r.head = scrubItem{}
				if err := r.next(&r.head); errors.Is(err, io.EOF) {
					runs[i] = nil
				} else if err != nil {
					s.err = err
					return
				}
			}
			runs = slices.DeleteFunc(runs, func(r *sortedRun) bool { return r == nil })
			if it := w.items[at]; it != nil && !yield(*it) || len(runs) == 0 {
				return
			}
			at = slices.MinFunc(runs, func(a, b *sortedRun) int { return strings.Compare(a.head.Digest, b.head.Digest) }).head.Digest
		}
	}
}

// addItem adds an item that another window has collected. If w already has an item with the same digest, their
// repositories and holds are combined.
func (w *window) addItem(item scrubItem) {
	digest := digests.FromHex(item.Digest)
	for _, repo := range item.Repos {
		if p := item.Foreign[repo]; p != nil {
			w.addForeign(&catalogv1.Descriptor{Digest: digest, Size: item.Size}, repo, p)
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
		_ = s.file.Close() // nothing in it is needed any more
	}
}
