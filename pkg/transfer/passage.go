package transfer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fanout-io/fanout/pkg/store"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// The spool may be unable to hold a blob that is not exempt, because it is larger than the spool or other content needs
// the space. Such a blob passes through this site in a window: a small part of the spool that holds only the bytes
// that have arrived and not yet been read. A flight that writes to a window is called a passage.
//
// A window has only one reader, the upload to this site's registry. All others get ErrLater until the registry
// has the complete blob. If this site's registry does not need the blob, its ranges are instead relayed to the
// site that asks for them: see Relay.

// SpoolTooSmall reports whether a fetch failed because the spool cannot hold the whole blob, now or ever. Pass may
// succeed then.
func SpoolTooSmall(err error) bool {
	return errors.Is(err, store.ErrTooLarge) || errors.Is(err, store.ErrSpoolFull)
}

// passageIdleFactor multiplies the number of rounds without progress after which a passage fails. A passage
// tries longer than other flights, because the content of its window is lost when it ends.
const passageIdleFactor = 10

// Passage is the reader's handle on a blob that passes through a window of the spool. The reader calls Wait,
// ReadAt and Free in turn, from the offset Begin on.
type Passage struct {
	handle *Flight
	window *store.Window
}

// Pass starts to stream a blob through a window, beginning at about the offset from. It returns when content
// has begun to arrive, or with the reason for the failure. The caller must release the returned Passage.
//
// If another flight of the same blob is running, Pass waits until that flight has ended and its window, if any, has
// been read. Pass then returns ErrElsewhere. But if the other flight was already cancelled or failing, Pass starts
// its own passage.
func (f *Fetcher) Pass(ctx context.Context, req Request, from int64) (*Passage, error) {
	if err := f.checkAndAwaitRun(ctx, req); err != nil {
		return nil, err
	}
	if from < 0 || from > req.Size {
		return nil, fmt.Errorf("%w: passage from byte %d of %d", ErrInvalid, from, req.Size)
	}

	handle, err := f.startPassage(ctx, req, from)
	if err != nil {
		return nil, err
	}
	handle.flight.addRemoteWaiter(ctx)
	handle, err = handle.waitForStart(ctx)
	if err != nil {
		return nil, err
	}

	handle.flight.mu.Lock()
	defer handle.flight.mu.Unlock()
	return &Passage{handle: handle, window: handle.flight.window}, nil
}

// startPassage starts a passage and returns a handle on it. A blob has only one flight at a time, so it first
// waits for the end of any other flight. It returns ErrElsewhere if that flight was expected to deliver the blob.
func (f *Fetcher) startPassage(ctx context.Context, req Request, from int64) (*Flight, error) {
	for {
		handle, other, err := f.tryStartPassage(req, from)
		if err != nil {
			return nil, err
		}
		if other == nil {
			return handle, nil
		}

		// A flight that is already cancelled or failing won't deliver the blob, so try again after its end.
		otherMayDeliver := other.isWanted()
		select {
		case <-other.unregistered:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
		if otherMayDeliver {
			return nil, fmt.Errorf("%w: %s", ErrElsewhere, req.Digest)
		}
	}
}

// tryStartPassage starts a passage and returns a handle on it. If the digest already has a flight, it starts
// nothing and returns that other flight.
func (f *Fetcher) tryStartPassage(req Request, from int64) (h *Flight, other *flight, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.closed {
		return nil, nil, ErrClosed
	}
	if fl := f.flights[req.Digest]; fl != nil {
		return nil, fl, nil
	}

	fl := newFlight(f, req)
	fl.isPassage = true
	fl.windowStart = from
	fl.passedBefore = f.passedBytes[req.Digest]
	f.launch(fl)
	return fl.addHolder(req), nil, nil
}

// isWanted reports whether the flight has a holder and is not going to fail.
func (fl *flight) isWanted() bool {
	fl.fetcher.mu.Lock()
	defer fl.fetcher.mu.Unlock()
	return fl.isJoinable()
}

// notePassed records that a blob has come through a window or a relay up to the offset end. The caller holds
// Fetcher.mu.
func (f *Fetcher) notePassed(digest string, end int64) {
	if len(f.passedBytes) >= maxRemembered {
		clear(f.passedBytes) // this is harmless, since only a metric uses the map
	}
	f.passedBytes[digest] = max(f.passedBytes[digest], end)
}

// openWindow opens the window of a passage, and waits for free space in the spool if necessary. Meanwhile the
// flight holds no slot (one of the limited places for running flights), because the flights that use the space
// may need a slot to finish.
func (fl *flight) openWindow() error {
	// askedClass is the class (priority) that this flight had when it last asked flights of lower classes for
	// their space. It starts at the lowest class, which has nobody to ask.
	askedClass := Rank{Priority: transferv1.Priority_PRIORITY_BACKLOG}.class()
	pause := busyPause
	for {
		w, err := fl.fetcher.cfg.Spool.Window(fl.digest, fl.size, fl.windowStart)
		if err == nil {
			fl.useWindow(w)
			return nil
		}
		if !errors.Is(err, store.ErrSpoolFull) {
			return err
		}

		// Record why the flight waits. Ask for space once, and again whenever the class rises.
		fl.setSource(Source{} /* no current source */, err)
		if class := fl.rank().class(); class > askedClass {
			askedClass = class
			pause = busyPause
			fl.askForSpace()
		}
		if err := fl.pause(pause); err != nil {
			return err
		}
		pause = min(2*pause, maxRoundPause)
	}
}

// useWindow makes w the place to which the flight writes.
func (fl *flight) useWindow(w *store.Window) {
	fl.mu.Lock()
	fl.content = w
	fl.window = w
	fl.mu.Unlock()
	fl.countPresent()
}

// closeWindow ends a window that has no reader any more, or whose flight has failed.
func (fl *flight) closeWindow(cause error) {
	fl.mu.Lock()
	w := fl.window
	fl.mu.Unlock()
	if w != nil {
		_ = w.Abort(cause)
	}
}

// Begin returns the offset of the first byte that can still be read.
func (p *Passage) Begin() int64 { return p.window.Begin() }

// Wait blocks until there is data at off and returns the number of available bytes, or 0 at the end. It fails
// when the flight does.
func (p *Passage) Wait(ctx context.Context, off int64) (int64, error) {
	ctx, cancel := p.handle.flight.untilFailure(ctx)
	defer cancel()
	n, err := p.window.Wait(ctx, off)
	if failed := p.handle.flight.failure(); err != nil && failed != nil {
		err = failed
	}
	return n, err
}

// ReadAt reads bytes that Wait has reported.
func (p *Passage) ReadAt(b []byte, off int64) (int, error) { return p.window.ReadAt(b, off) }

// Free releases everything before off, which makes space for more content.
func (p *Passage) Free(off int64) { p.window.Free(off) }

// Gave returns how many bytes each site has sent, by the name of the site.
func (p *Passage) Gave() map[string]int64 { return p.handle.Gave() }

// Saved returns how many bytes a delta has saved.
func (p *Passage) Saved() int64 { return p.handle.Saved() }

// Release ends the passage.
func (p *Passage) Release() { p.handle.Release() }

// laterPause is how long a site waits before it again asks a source that returned ErrLater.
const laterPause = 2 * time.Second

// finishPassage is called when a passage ends with the error err, which may be nil. It records how much of the
// blob has passed, and reports an error to the window's reader.
func (fl *flight) finishPassage(err error) {
	fl.mu.Lock()
	w := fl.window
	fl.mu.Unlock()
	if w == nil {
		return
	}

	fl.fetcher.mu.Lock()
	fl.fetcher.notePassed(fl.digest, w.Front())
	fl.fetcher.mu.Unlock()
	if err != nil {
		fl.closeWindow(err)
	}
}
