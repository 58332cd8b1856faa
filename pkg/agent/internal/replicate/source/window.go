package source

import (
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// window is a blob from other sites that does not fit into the spool. It passes through a part of the spool while
// the registry accepts it.
type window struct {
	sites *Sites
	req   transfer.Request

	opening wait.Lock // held while a passage begins, which may wait for another one

	mu      sync.Mutex
	passage *transfer.Passage
	sent    map[string]int64 // bytes that each site sent in passages that have ended
	saved   int64            // bytes that deltas saved in them
	closed  bool
}

// current returns the passage, or nil.
func (w *window) current() *transfer.Passage {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.passage
}

// open returns a passage that has the byte at off. It begins a new one if necessary.
func (w *window) open(ctx context.Context, off int64) (*transfer.Passage, error) {
	if err := w.opening.Lock(ctx); err != nil {
		return nil, err
	}
	defer w.opening.Unlock()
	old := w.current()
	if old != nil && off >= old.Begin() {
		return old, nil
	}
	if closed := w.end(old); closed {
		return nil, store.ErrClosed
	}
	passage, err := w.sites.Fetcher.Pass(ctx, w.req, off)
	if errors.Is(err, transfer.ErrElsewhere) {
		err = fmt.Errorf("%w: %w", causes.ErrChanged, err) // the next plan mounts the blob
	}
	if err != nil {
		return nil, err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed {
		passage.Release()
		return nil, store.ErrClosed
	}
	w.passage = passage
	return passage, nil
}

// end releases a passage if it is the current one, and reports whether the window is closed.
func (w *window) end(passage *transfer.Passage) (closed bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if passage != nil && passage == w.passage {
		for site, n := range passage.Gave() {
			w.sent[site] += n
		}
		w.saved += passage.Saved()
		passage.Release()
		w.passage = nil
	}
	return w.closed
}

// Wait implements Blob.
func (w *window) Wait(ctx context.Context, off int64) (int64, error) {
	passage, err := w.open(ctx, off)
	if err != nil {
		return 0, err
	}
	n, err := passage.Wait(ctx, off)
	if err != nil {
		w.end(passage)
		return 0, err
	}
	return n, nil
}

// ReadAt implements Blob.
func (w *window) ReadAt(b []byte, off int64) (int, error) {
	if passage := w.current(); passage != nil {
		return passage.ReadAt(b, off)
	}
	return 0, store.ErrClosed
}

// Room implements Window.
func (w *window) Room() int64 { return w.sites.Local.Store.Spool().WindowRoom(w.req.Size) / 2 }

// Free implements Window.
func (w *window) Free(off int64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.passage != nil {
		w.passage.Free(off)
	}
}

// Close implements Blob.
func (w *window) Close(context.Context, error) (sent map[string]int64, saved int64) {
	w.mu.Lock()
	w.closed = true
	w.mu.Unlock()
	w.end(w.current())
	return w.sent, w.saved
}
