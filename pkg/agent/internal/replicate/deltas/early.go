package deltas

import (
	"context"

	"github.com/fanout-io/fanout/internal/delta/layerdelta"
)

// earlyBase is a base that a site unpacks while the source is still making the delta.
type earlyBase struct {
	slot   chan struct{}
	cancel context.CancelFunc
	done   chan struct{}
	tar    layerdelta.File // nil after a failure, and once it is taken
}

// unpackEarly begins to unpack a base, which the caller must close. It returns nil if the site has such a base already.
// Many layers may wait for a busy source, and their bases must not take the space of those that can be rebuilt.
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
		e.tar, _ = s.unpackBase(ctx, base) // takeBase tries again, and reports the error
	}()
	return e
}

// take waits for the tar, which then belongs to the caller. It returns nil if unpacking fails, or ctx ends.
func (e *earlyBase) take(ctx context.Context) (tar layerdelta.File) {
	select {
	case <-e.done:
		tar = e.tar
		e.tar = nil
	case <-ctx.Done():
	}
	return tar
}

func (e *earlyBase) close() {
	e.cancel()
	<-e.done
	if e.tar != nil {
		_ = e.tar.Close()
	}
	<-e.slot
}

// takeBase returns the tar of the attempt's base.
func (a *attempt) takeBase(ctx context.Context) (layerdelta.File, error) {
	defer a.dropEarlyBase()
	if a.early != nil {
		if tar := a.early.take(ctx); tar != nil {
			return tar, nil
		}
	}
	return a.unpackBase(ctx, a.base.layer)
}

func (a *attempt) dropEarlyBase() {
	if a.early != nil {
		a.early.close()
		a.early = nil
	}
}
