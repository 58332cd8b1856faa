package deltas

import (
	"context"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
)

// earlyBase is a base that the receiver of a delta unpacks in the background, while the source is still making
// the delta. The rebuild can then begin sooner.
type earlyBase struct {
	slot   chan struct{}      // the semaphore in which it holds a slot until it is closed
	cancel context.CancelFunc // stops the unpacking
	done   chan struct{}      // closed when the unpacking has ended
	tar    layerdelta.File    // the result, which is nil after a failure or after take
}

// unpackEarly starts to unpack a base in the background. The caller must close the result.
//
// A site has only one early base at a time, and unpackEarly returns nil if there already is one. Many layers
// may be waiting for a busy source, and their bases must not take the disk space of the layers that can be
// rebuilt now.
func (s *Site) unpackEarly(ctx context.Context, base layer) *earlyBase {
	select {
	case s.earlyUnpackSlot <- struct{}{}:
	default:
		return nil
	}

	ctx, cancel := context.WithCancel(ctx)
	e := &earlyBase{slot: s.earlyUnpackSlot, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(e.done)
		// After an error, takeBase tries again and reports it.
		e.tar, _ = s.unpackBase(ctx, base, false /* packed */)
	}()
	return e
}

// take waits until the base is unpacked, and returns its tar, which the caller must then close. It returns nil
// if the unpacking has failed, or if ctx ends first.
func (e *earlyBase) take(ctx context.Context) (tar layerdelta.File) {
	select {
	case <-e.done:
		tar = e.tar
		e.tar = nil
	case <-ctx.Done():
	}
	return tar
}

// close stops the unpacking, removes the tar unless it was taken, and frees the slot.
func (e *earlyBase) close() {
	e.cancel()
	<-e.done
	if e.tar != nil {
		_ = e.tar.Close()
	}
	<-e.slot
}

// takeBase returns the tar of the attempt's base, which the caller must close. It uses the early base if there
// is one, and otherwise unpacks the base now.
func (a *attempt) takeBase(ctx context.Context) (layerdelta.File, error) {
	defer a.dropEarlyBase()
	if a.earlyBase != nil {
		if tar := a.earlyBase.take(ctx); tar != nil {
			return tar, nil
		}
	}
	return a.unpackBase(ctx, a.base.layer, false /* packed */)
}

// dropEarlyBase closes the attempt's early base, if it has one.
func (a *attempt) dropEarlyBase() {
	if a.earlyBase != nil {
		a.earlyBase.close()
		a.earlyBase = nil
	}
}
