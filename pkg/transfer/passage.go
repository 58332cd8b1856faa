package transfer

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/fanout-io/fanout/pkg/store"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// The spool may be unable to hold a blob, because the blob is larger than the spool or other content needs
// the space. Such a blob passes through this site in a window. Only one reader can use the window, the upload
// to the own registry. All others get ErrLater until the registry has the complete blob. If no registry of
// this site needs the blob, its ranges are relayed to the site that asks for them: see Relay.

// SpoolTooSmall reports whether a fetch failed because the spool cannot hold the whole blob, now or ever. Pass may
// succeed then.
func SpoolTooSmall(err error) bool {
	return errors.Is(err, store.ErrTooLarge) || errors.Is(err, store.ErrSpoolFull)
}

// passageIdleFactor is how many times more idle rounds a passage may have than a fetch into the spool, because the
// content of a window is lost when the passage ends.
const passageIdleFactor = 10

// Passage is a blob that passes through a window of the spool.
type Passage struct {
	handle *Flight
	window *store.Window
}

// Pass starts to stream a blob through a window, from about byte `from` on. It returns when content has begun
// to arrive, or with the reason for the failure. If another fetch of the same blob is running, Pass waits
// until that has ended, also for the reader of its window, and returns ErrElsewhere. The caller must release
// the returned Passage.
func (f *Fetcher) Pass(ctx context.Context, req Request, from int64) (*Passage, error) {
	if err := f.admit(ctx, req); err != nil {
		return nil, err
	}
	if from < 0 || from > req.Size {
		return nil, fmt.Errorf("%w: passage from byte %d of %d", ErrInvalid, from, req.Size)
	}
	for {
		handle, other, err := f.joinPassage(req, from)
		if err != nil {
			return nil, err
		}
		if handle == nil {
			wanted := other.isWanted()
			select {
			case <-other.unregistered:
			case <-ctx.Done():
				return nil, context.Cause(ctx)
			}
			if wanted {
				return nil, fmt.Errorf("%w: %s", ErrElsewhere, req.Digest)
			}
			continue
		}
		handle.flight.addRemoteWaiter(ctx)
		if handle, err = handle.waitForStart(ctx); err != nil {
			return nil, err
		}
		handle.flight.mu.Lock()
		defer handle.flight.mu.Unlock()
		return &Passage{handle: handle, window: handle.flight.window}, nil
	}
}

// joinPassage returns a handle on a new flight, or the flight of the same digest that has to end first.
func (f *Fetcher) joinPassage(req Request, from int64) (h *Flight, other *flight, err error) {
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

func (fl *flight) isWanted() bool {
	fl.fetcher.mu.Lock()
	defer fl.fetcher.mu.Unlock()
	return fl.holders > 0 && !fl.ending
}

// notePassed records how much of a blob has come through windows. The caller holds Fetcher.mu.
func (f *Fetcher) notePassed(digest string, front int64) {
	if len(f.passedBytes) >= maxRemembered {
		clear(f.passedBytes) // only a metric uses it
	}
	f.passedBytes[digest] = max(f.passedBytes[digest], front)
}

// openWindow waits for free space in the spool. The flight holds no slot meanwhile, because the flights that
// use the space may need one to finish.
func (fl *flight) openWindow() error {
	askedClass := Rank{Priority: transferv1.Priority_PRIORITY_BACKLOG}.class() // the class with which it has asked for space
	for pause := busyPause; ; pause = min(2*pause, maxRoundPause) {
		w, err := fl.fetcher.cfg.Spool.Window(fl.digest, fl.size, fl.windowStart)
		if err == nil {
			fl.mu.Lock()
			fl.content = w
			fl.window = w
			fl.mu.Unlock()
			fl.countPresent()
			return nil
		}
		if !errors.Is(err, store.ErrSpoolFull) {
			return err
		}
		fl.setSource(Source{}, err)
		if class := fl.rank().class(); class > askedClass {
			askedClass = class
			pause = busyPause
			fl.askForSpace()
		}
		if err := fl.pause(pause); err != nil {
			return err
		}
	}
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

// Gave returns how many bytes each site has sent.
func (p *Passage) Gave() map[string]int64 { return p.handle.Gave() }

// Saved returns how many bytes a delta has saved.
func (p *Passage) Saved() int64 { return p.handle.Saved() }

// Release ends the passage.
func (p *Passage) Release() { p.handle.Release() }

// laterPause is how long a site waits before it again asks a source that returned ErrLater.
const laterPause = 2 * time.Second

// endWindow records how much has passed, and reports a failure of the flight to the reader.
func (fl *flight) endWindow(err error) {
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
