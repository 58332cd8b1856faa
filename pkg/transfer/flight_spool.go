package transfer

import (
	"errors"
	"fmt"
	"time"

	"github.com/fanout-io/fanout/pkg/store"
)

func (fl *flight) reader() (*store.Reader, error) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if fl.latest != nil {
		// Also after the ingest has ended; the reader then fails with the reason.
		return fl.latest.NewReader(), nil
	}
	if fl.pin == nil {
		if err := fl.failure(); err != nil {
			return nil, err
		}
		return nil, fmt.Errorf("%w: fetch of %s has not begun", ErrUnavailable, fl.digest)
	}
	r, err := fl.f.cfg.Spool.Open(fl.digest)
	if err != nil {
		// The content was removed although pinned; the pinned reader returns the reason, and may be closed
		// twice.
		return fl.pin, nil
	}
	return r, nil
}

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

// closeEmpty closes an ingest or window that has received nothing.
func (fl *flight) closeEmpty() {
	fl.mu.Lock()
	in := fl.in
	pin := fl.pin
	fl.in = nil
	fl.latest = nil
	fl.pin = nil
	fl.window = nil
	fl.mu.Unlock()
	if pin != nil {
		pin.Close()
	}
	if in == nil { // it has only waited for a slot
		return
	}
	if err := in.Close(); err != nil {
		fl.f.log.Warn("saving a fetch's progress", "digest", fl.digest, "error", err)
	}
}

// openWhole uses the content that is already committed in the spool.
func (fl *flight) openWhole() (bool, error) {
	spool := fl.f.cfg.Spool
	st, err := spool.Stat(fl.digest)
	if errors.Is(err, store.ErrNotFound) || err == nil && !st.Committed {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	r, err := spool.Open(fl.digest)
	// Evicted in the meantime, or damaged by a power failure and removed.
	if errors.Is(err, store.ErrNotFound) || errors.Is(err, store.ErrDamaged) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	// The open reader prevents eviction. But the blob may have been evicted and be arriving again, so check
	// once more.
	if st, err := spool.Stat(fl.digest); err != nil || !st.Committed {
		r.Close()
		return false, nil
	}
	if r.Size() != fl.size {
		defer r.Close()
		return false, &sizeError{digest: fl.digest, has: r.Size(), asked: fl.size}
	}
	fl.setContent(nil, r)
	fl.have.Store(fl.size)
	fl.start()
	return true, nil
}

func (fl *flight) setContent(in *store.Ingest, pin *store.Reader) {
	fl.mu.Lock()
	old := fl.pin
	fl.in = nil
	fl.latest = in
	fl.pin = pin
	if in != nil {
		fl.in = in
	}
	clear(fl.gave)
	fl.mu.Unlock()
	if old != nil {
		old.Close()
	}
}

// open starts an ingest of the blob, or finds the blob complete.
func (fl *flight) open() (whole bool, err error) {
	for try := 0; ; try++ {
		in, err := fl.f.cfg.Spool.Ingest(fl.digest, fl.size)
		switch {
		case err == nil:
			fl.setContent(in, in.NewReader())
			fl.countPresent()
			return false, nil
		case errors.Is(err, store.ErrExists):
			if whole, err := fl.openWhole(); whole || err != nil {
				return whole, err
			}
		case errors.Is(err, store.ErrSizeMismatch):
			return false, fmt.Errorf("%w: %w", ErrSize, err)
		case errors.Is(err, store.ErrSpoolFull) && rankOf(fl.f.cfg.Rank, fl.request(0)).ClientWaits:
			// A client of this site can't read from a window, so the flight takes the next space that becomes free.
			if fl.askForSpace() {
				try = 0
			}
		case !errors.Is(err, store.ErrBusy):
			return false, err
		}
		// Another writer has the blob, others are releasing their space, or the blob was evicted between two checks.
		if try == busyTries {
			return false, fmt.Errorf("opening %s in the spool: %w", fl.digest, err)
		}
		if err := fl.pause(busyPause); err != nil {
			return false, err
		}
	}
}

// countPresent sets how much of the blob has arrived.
func (fl *flight) countPresent() {
	have := fl.size
	for _, r := range fl.parts.missing(fl.in) {
		have -= r.Len
	}
	fl.have.Store(have)
}

const (
	busyTries = 10
	busyPause = 100 * time.Millisecond
)

// reopen starts a new ingest after the content was dropped. An error is final, because the flight then has no
// ingest.
func (fl *flight) reopen() error {
	fl.mu.Lock()
	fl.in = nil
	fl.mu.Unlock()
	whole, err := fl.open()
	if whole {
		return fmt.Errorf("fetching %s: another writer has committed it in the meantime: %w", fl.digest,
			store.ErrExists)
	}
	return err
}
