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

	// A pin without an ingest means that the blob was already complete in the spool.
	if fl.pin != nil {
		r, err := fl.fetcher.cfg.Spool.Open(fl.digest)
		if err != nil {
			// The blob was removed although it was pinned. Return the pin, whose reads fail with the reason.
			// Both the caller and the flight will close it, which is safe.
			return fl.pin, nil
		}
		return r, nil
	}

	if err := fl.failure(); err != nil {
		return nil, err
	}
	return nil, fmt.Errorf("%w: fetch of %s has not begun", ErrUnavailable, fl.digest)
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
func (fl *flight) pinIfCommitted() (whole bool, err error) {
	reader, found, err := openIfCommitted(fl.fetcher.cfg.Spool, fl.digest)
	if err != nil || !found {
		return false, err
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

// openIfCommitted opens a reader of a committed blob. found is false if the blob is missing or unfinished.
func openIfCommitted(spool *store.Spool, digest string) (reader *store.Reader, found bool, err error) {
	st, err := spool.Stat(digest)
	switch {
	case errors.Is(err, store.ErrNotFound):
		return nil, false, nil
	case err != nil:
		return nil, false, err
	case !st.Committed:
		return nil, false, nil
	}

	reader, err = spool.Open(digest)
	switch {
	case errors.Is(err, store.ErrNotFound), errors.Is(err, store.ErrDamaged):
		// The blob was evicted in the meantime, or was damaged by a power failure and has been removed.
		return nil, false, nil
	case err != nil:
		return nil, false, err
	}

	// Between Stat and Open, the blob may have been evicted and begun to arrive again. So check once more, now
	// that the reader prevents eviction.
	if st, err := spool.Stat(digest); err != nil || !st.Committed {
		reader.Close()
		return nil, false, nil
	}
	return reader, true, nil
}

// setContent replaces the flight's ingest, and the reader that pins its content. ingest is nil if the blob is
// already committed.
func (fl *flight) setContent(ingest *store.Ingest, pin *store.Reader) {
	fl.mu.Lock()
	old := fl.pin
	fl.lastIngest = ingest
	fl.pin = pin
	if ingest != nil {
		fl.content = ingest
	} else {
		fl.content = nil // assigning a nil *store.Ingest would make the interface non-nil
	}
	clear(fl.bytesBySource)
	fl.mu.Unlock()

	if old != nil {
		old.Close()
	}
}

// openIngest starts an ingest, which writes the blob to the spool. It returns whole = true instead if it finds
// the blob committed. After an obstacle that may pass, it tries again up to busyTries times.
func (fl *flight) openIngest() (whole bool, err error) {
	for try := 0; ; try++ {
		ingest, ingestErr := fl.fetcher.cfg.Spool.Ingest(fl.digest, fl.size)
		if ingestErr == nil {
			fl.setContent(ingest, ingest.NewReader())
			fl.countPresent()
			return false, nil
		}

		switch {
		case errors.Is(ingestErr, store.ErrExists):
			if whole, err := fl.pinIfCommitted(); whole || err != nil {
				return whole, err
			}
			// The blob was evicted before it could be pinned. Try again.
		case errors.Is(ingestErr, store.ErrSizeMismatch):
			return false, fmt.Errorf("%w: %w", ErrSize, ingestErr)
		case errors.Is(ingestErr, store.ErrSpoolFull) && fl.localClientWaits():
			// The client can't read from a window, so a passage is no way out. Ask the flights of lower
			// priorities for their space, and try again.
			if othersWillFreeSpace := fl.askForSpace(); othersWillFreeSpace {
				try = 0 // the tries do not count while those flights are still receiving content
			}
		case errors.Is(ingestErr, store.ErrBusy):
			// Another writer has the blob. Try again.
		default:
			return false, ingestErr
		}

		if try == busyTries {
			return false, fmt.Errorf("opening %s in the spool: %w", fl.digest, ingestErr)
		}
		if err := fl.pause(busyPause); err != nil {
			return false, err
		}
	}
}

// localClientWaits reports whether a client of this site waits for the blob.
func (fl *flight) localClientWaits() bool {
	return rankOf(fl.fetcher.cfg.Rank, fl.oldestRequest()).ClientWaits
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
