package transfer

import (
	"errors"
	"fmt"
	"time"

	"github.com/fanout-io/fanout/pkg/store"
)

// A flight (the fetch of one blob) writes to an ingest, which stores the whole blob in the spool. It also keeps a reader
// of the blob open, the pin, because the spool does not evict content that has a reader. A passage is a flight whose
// blob the spool can't hold. In place of an ingest it has a window, a small part of the spool.

// reader opens a reader of the flight's content, which may still be arriving. It fails if the flight has no
// content yet.
func (fl *flight) reader() (*store.Reader, error) {
	fl.mu.Lock()
	defer fl.mu.Unlock()

	if fl.lastIngest != nil {
		// This also works after the ingest has ended. If the ingest has failed, the reader fails with the
		// reason.
		return fl.lastIngest.NewReader(), nil
	}
	if fl.pin == nil {
		if err := fl.failure(); err != nil {
			return nil, err
		}
		return nil, fmt.Errorf("%w: fetch of %s has not begun", ErrUnavailable, fl.digest)
	}

	// The blob was already complete in the spool, so the flight has no ingest.
	r, err := fl.fetcher.cfg.Spool.Open(fl.digest)
	if err != nil {
		// The content was removed although it was pinned. The pinned reader returns the reason, and it is safe
		// to close that reader twice.
		return fl.pin, nil
	}
	return r, nil
}

// unpin allows the spool to evict the flight's content, and ends the window of a passage.
func (fl *flight) unpin() {
	fl.mu.Lock()
	pin := fl.pin
	fl.pin = nil
	fl.mu.Unlock()

	if pin != nil {
		pin.Close()
	}
	fl.closeWindow(ErrReleased)
}

// closeEmpty closes the ingest or window of a flight that has received nothing, which frees its space in the
// spool.
func (fl *flight) closeEmpty() {
	fl.mu.Lock()
	empty := fl.content
	pin := fl.pin
	fl.content = nil
	fl.lastIngest = nil
	fl.pin = nil
	fl.window = nil
	fl.mu.Unlock()

	if pin != nil {
		pin.Close()
	}
	if empty == nil { // the flight has only waited for a slot
		return
	}
	if err := empty.Close(); err != nil {
		fl.fetcher.log.Warn("saving a fetch's progress", "digest", fl.digest, "error", err)
	}
}

// pinIfCommitted reports whether the blob is already committed in the spool. If it is, the flight pins it and
// is complete.
func (fl *flight) pinIfCommitted() (whole bool, _ error) {
	spool := fl.fetcher.cfg.Spool
	st, err := spool.Stat(fl.digest)
	isIncomplete := err == nil && !st.Committed
	if errors.Is(err, store.ErrNotFound) || isIncomplete {
		return false, nil
	}
	if err != nil {
		return false, err
	}

	reader, err := spool.Open(fl.digest)
	// The blob may have been evicted in the meantime, or been damaged by a power failure and removed.
	if errors.Is(err, store.ErrNotFound) || errors.Is(err, store.ErrDamaged) {
		return false, nil
	}
	if err != nil {
		return false, err
	}

	// The open reader prevents eviction. But the blob may have been evicted and be arriving again, so check
	// once more.
	if st, err := spool.Stat(fl.digest); err != nil || !st.Committed {
		reader.Close()
		return false, nil
	}

	if reader.Size() != fl.size {
		defer reader.Close()
		return false, &sizeError{digest: fl.digest, actual: reader.Size(), requested: fl.size}
	}
	fl.setContent(nil /* ingest */, reader)
	fl.arrivedBytes.Store(fl.size)
	fl.markStarted()
	return true, nil
}

// setContent replaces the flight's ingest, and the reader that pins its content. ingest is nil if the blob is
// already committed.
func (fl *flight) setContent(ingest *store.Ingest, pin *store.Reader) {
	fl.mu.Lock()
	old := fl.pin
	fl.content = nil // assigning a nil *store.Ingest would make the interface non-nil
	fl.lastIngest = ingest
	fl.pin = pin
	if ingest != nil {
		fl.content = ingest
	}
	clear(fl.bytesBySource)
	fl.mu.Unlock()

	if old != nil {
		old.Close()
	}
}

// openIngest starts an ingest, which writes the blob to the spool. It returns whole = true instead if it finds
// the blob committed. While the spool is busy, it tries again up to busyTries times. It also does so while the
// spool is full, but only if a client waits for the blob.
func (fl *flight) openIngest() (whole bool, err error) {
	for try := 0; ; try++ {
		ingest, err := fl.fetcher.cfg.Spool.Ingest(fl.digest, fl.size)
		switch {
		case err == nil:
			fl.setContent(ingest, ingest.NewReader())
			fl.countPresent()
			return false, nil
		case errors.Is(err, store.ErrExists):
			// The blob is committed already. If it has been evicted before it can be pinned, try again.
			if whole, err := fl.pinIfCommitted(); whole || err != nil {
				return whole, err
			}
		case errors.Is(err, store.ErrSizeMismatch):
			return false, fmt.Errorf("%w: %w", ErrSize, err)
		case errors.Is(err, store.ErrSpoolFull) && rankOf(fl.fetcher.cfg.Rank, fl.oldestRequest()).ClientWaits:
			// A client of this site waits for the blob, and can't read from a window. So the flight asks
			// flights of lower priorities for their space, and takes the next space that becomes free. The
			// tries do not count while such flights are still receiving content.
			if othersWillFreeSpace := fl.askForSpace(); othersWillFreeSpace {
				try = 0
			}
		case !errors.Is(err, store.ErrBusy):
			return false, err // no further try can help
		}

		// Pause and try again. Another writer has the blob, other flights are releasing their space, or the
		// blob was evicted between two checks.
		if try == busyTries {
			return false, fmt.Errorf("opening %s in the spool: %w", fl.digest, err)
		}
		if err := fl.pause(busyPause); err != nil {
			return false, err
		}
	}
}

// countPresent sets fl.arrivedBytes to the number of bytes that are in the content or in unfinished pieces.
func (fl *flight) countPresent() {
	have := fl.size
	for _, r := range fl.assembler.missing(fl.content) {
		have -= r.Len
	}
	fl.arrivedBytes.Store(have)
}

// openIngest tries again up to busyTries times, each time after busyPause.
const (
	busyTries = 10
	busyPause = 100 * time.Millisecond
)

// reopen starts a new ingest after the content was dropped. An error is final, because the flight then has no
// ingest.
func (fl *flight) reopen() error {
	fl.mu.Lock()
	fl.content = nil
	fl.mu.Unlock()
	whole, err := fl.openIngest()
	if whole {
		return fmt.Errorf("fetching %s: another writer has committed it in the meantime: %w", fl.digest,
			store.ErrExists)
	}
	return err
}
