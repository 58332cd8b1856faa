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

// window implements Window for a blob from other sites that does not fit into the spool (the agent's disk
// cache). The blob passes through a small part of the spool, as fast as the registry accepts it.
//
// The bytes come from a transfer.Passage, which streams the blob from some offset on. If a passage fails, or
// the reader needs bytes from before its beginning, the window starts a new passage.
type window struct {
	sites *Sites
	req   transfer.Request

	openLock wait.Lock // held while a passage starts, which may have to wait for another fetch of the blob

	mu      sync.Mutex
	passage *transfer.Passage // the current passage, or nil
	sent    map[string]int64  // the bytes that each site has sent in the passages that have ended
	saved   int64             // the bytes that deltas have saved in those passages
	closed  bool
}

// currentPassage returns the current passage, or nil if there is none.
func (w *window) currentPassage() *transfer.Passage {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.passage
}

// openPassage returns a passage that begins at or before off. It starts a new passage if necessary.
func (w *window) openPassage(ctx context.Context, off int64) (*transfer.Passage, error) {
	if err := w.openLock.Lock(ctx); err != nil {
		return nil, err
	}
	defer w.openLock.Unlock()

	current := w.currentPassage()
	if current != nil && off >= current.Begin() {
		return current, nil
	}

	// There is no passage, or it begins too late.
	if isWindowClosed := w.endPassage(current); isWindowClosed {
		return nil, store.ErrClosed
	}
	return w.startPassage(ctx, off)
}

// startPassage starts a passage at off, and makes it the current one. The caller must hold w.openLock.
func (w *window) startPassage(ctx context.Context, off int64) (*transfer.Passage, error) {
	passage, err := w.sites.Fetcher.Pass(ctx, w.req, off)
	if errors.Is(err, transfer.ErrElsewhere) {
		// Another delivery has fetched the blob, so it may be in the registry now. ErrChanged makes this
		// delivery plan again, and it can then mount the blob.
		return nil, fmt.Errorf("%w: %w", causes.ErrChanged, err)
	}
	if err != nil {
		return nil, err
	}

	// The window may have been closed while the passage started.
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed {
		passage.Release()
		return nil, store.ErrClosed
	}
	w.passage = passage
	return passage, nil
}

// endPassage releases a passage, and adds its bytes to sent and saved. It does nothing if the passage is nil or is
// no longer the current one, because another goroutine has ended it. It always reports whether the window is closed.
func (w *window) endPassage(passage *transfer.Passage) (isWindowClosed bool) {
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
	passage, err := w.openPassage(ctx, off)
	if err != nil {
		return 0, err
	}
	n, err := passage.Wait(ctx, off)
	if err != nil {
		w.endPassage(passage) // The next call starts a new one.
		return 0, err
	}
	return n, nil
}

// ReadAt implements Blob.
func (w *window) ReadAt(b []byte, off int64) (int, error) {
	if passage := w.currentPassage(); passage != nil {
		return passage.ReadAt(b, off)
	}
	return 0, store.ErrClosed
}

// Room implements Window. It returns half of what the spool can hold of this blob at once.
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
	w.endPassage(w.currentPassage())
	return w.sent, w.saved
}
