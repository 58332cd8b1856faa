package store

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
)

// Reader reads a blob that is complete or still arriving. A blob with an open reader is not evicted.
//
// The reader fails permanently when the content is removed (ErrAborted, ErrDigestMismatch, or the cause given
// to Remove), or when the store is closed (ErrClosed). It does not fail when a writer ends, because another
// writer may continue the blob.
type Reader struct {
	entry  *entry
	closed atomic.Bool
	// openErr is set if the reader could not be opened. Every read then returns it.
	openErr error
}

// failedReader returns a closed reader whose reads return err.
func failedReader(e *entry, err error) *Reader {
	r := &Reader{entry: e, openErr: err}
	r.closed.Store(true)
	return r
}

// waiter represents a call of Reader.Wait that is blocked until the byte at off arrives. A waiter is either in
// entry.waiters or has been woken, but never both.
//
// Waiters are not pooled: in tests with package synctest, a channel must not pass from one test to another.
type waiter struct {
	woken  chan struct{}
	off    int64
	reader *Reader
}

// wake wakes the waiter. It does not block, because the channel has a buffer of one. The caller holds entry.mu.
func (w *waiter) wake() { w.woken <- struct{}{} }

// Digest returns the digest of the whole blob.
func (r *Reader) Digest() string { return r.entry.digest() }

// Size returns the size of the whole blob.
func (r *Reader) Size() int64 { return r.entry.size }

// failure returns the reason why the reader can't read, or nil. The caller holds entry.mu.
func (r *Reader) failure() error {
	switch {
	case r.openErr != nil:
		return r.openErr
	case r.entry.err != nil:
		return r.entry.err
	case r.closed.Load():
		return ErrClosed
	}
	return nil
}

// Wait blocks until at least one byte at off is present. It returns the number of contiguous bytes available
// there, or 0 at the end of the blob.
func (r *Reader) Wait(ctx context.Context, off int64) (n int64, err error) {
	e := r.entry
	if off < 0 || off > e.size {
		return 0, fmt.Errorf("%w: offset %d of %s, which has %d bytes", ErrInvalid, off, e.digest(), e.size)
	}

	for {
		available, w, err := r.availableOrAddWaiter(off)
		if err != nil {
			return 0, fmt.Errorf("reading %s: %w", e.digest(), err)
		}
		if w == nil {
			return available, nil // there is nothing to wait for
		}

		select {
		case <-w.woken:
		case <-ctx.Done():
			e.removeWaiter(w)
			return 0, context.Cause(ctx)
		}
	}
}

// availableOrAddWaiter returns the number of contiguous bytes at off. If the byte at off has yet to arrive, it
// adds and returns a waiter instead. Both happen under one lock, so that the arrival can't be missed.
func (r *Reader) availableOrAddWaiter(off int64) (available int64, w *waiter, err error) {
	e := r.entry
	e.mu.Lock()
	defer e.mu.Unlock()
	if err := r.failure(); err != nil {
		return 0, nil, err
	}

	available = e.available(off)
	if available > 0 || off == e.size {
		return available, nil, nil
	}

	w = &waiter{woken: make(chan struct{}, 1), off: off, reader: r}
	e.waiters = append(e.waiters, w)
	return 0, w, nil
}

// removeWaiter removes a waiter whose context has ended.
func (e *entry) removeWaiter(w *waiter) {
	e.mu.Lock()
	defer e.mu.Unlock()
	i := slices.Index(e.waiters, w)
	if i < 0 {
		return // the waiter has just been woken, which has removed it
	}

	last := len(e.waiters) - 1
	e.waiters[i] = e.waiters[last]
	e.waiters[last] = nil
	e.waiters = e.waiters[:last]
}

// ReadAt reads the bytes that are present, and does not wait for more. If it returns fewer bytes than
// requested, the error is ErrAbsent if the next byte has not arrived, or io.EOF at the end of the blob.
func (r *Reader) ReadAt(p []byte, off int64) (int, error) {
	e := r.entry
	if off < 0 || off > e.size {
		return 0, fmt.Errorf("%w: offset %d of %s, which has %d bytes", ErrInvalid, off, e.digest(), e.size)
	}

	e.mu.Lock()
	err := r.failure()
	available := e.available(off)
	data := e.data
	e.mu.Unlock()
	if err != nil {
		return 0, fmt.Errorf("reading %s: %w", e.digest(), err)
	}

	if len(p) == 0 {
		return 0, nil
	}
	if off == e.size {
		return 0, io.EOF
	}
	if available == 0 {
		return 0, ErrAbsent
	}
	if data == nil {
		return 0, fmt.Errorf("reading %s: %w", e.digest(), ErrClosed)
	}

	n, err := e.readPresent(data, p[:min(int64(len(p)), available)], off)
	switch {
	case err != nil:
		return n, err
	case n == len(p):
		return n, nil
	case off+int64(n) == e.size:
		return n, io.EOF
	}
	return n, ErrAbsent
}

// readPresent fills p with bytes that are known to be present. So a file that ends before them is damaged.
func (e *entry) readPresent(data *file, p []byte, off int64) (int, error) {
	n, err := data.readAt(p, off)
	if n == len(p) {
		return n, nil
	}
	if errors.Is(err, io.EOF) {
		err = fmt.Errorf("%w: its file ends at %d", ErrDamaged, off+int64(n))
	}
	return n, fmt.Errorf("reading %s at %d: %w", e.digest(), off, diskErr(err))
}

// Stream returns a stream that reads from off to the end of the blob. It waits for content that has not
// arrived, until ctx ends. Closing the stream ends a blocked Read. It does not close the Reader, which may
// have many streams.
func (r *Reader) Stream(ctx context.Context, off int64) io.ReadCloser {
	ctx, cancel := context.WithCancelCause(ctx)
	return &stream{reader: r, ctx: ctx, cancel: cancel, off: off}
}

type stream struct {
	reader *Reader
	ctx    context.Context
	cancel context.CancelCauseFunc
	off    int64
}

// Read implements io.Reader. Only one goroutine at a time may call it, but another goroutine may call Close.
func (s *stream) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	if s.ctx.Err() != nil {
		return 0, context.Cause(s.ctx)
	}

	available, err := s.reader.Wait(s.ctx, s.off)
	if err != nil {
		return 0, err
	}
	if available == 0 {
		return 0, io.EOF
	}

	read, err := s.reader.ReadAt(p[:min(int64(len(p)), available)], s.off)
	s.off += int64(read)
	// After a successful read, do not report the end of the available data. The next Read waits for more, or
	// returns io.EOF.
	reachedEndOfData := err == io.EOF || errors.Is(err, ErrAbsent)
	if read > 0 && reachedEndOfData {
		err = nil
	}
	return read, err
}

// Close ends the stream.
func (s *stream) Close() error {
	s.cancel(fmt.Errorf("stream of %s: %w", s.reader.entry.digest(), ErrClosed))
	return nil
}

// Close closes the reader, so that the blob may be evicted. Blocked calls return ErrClosed. Closing twice has
// no effect.
func (r *Reader) Close() error {
	if r.closed.Swap(true) {
		return nil
	}

	// Wake this reader's waiters. They will find that it is closed.
	e := r.entry
	e.mu.Lock()
	e.wakeWaiters(func(w *waiter) bool { return w.reader == r })
	e.mu.Unlock()

	e.spool.release(e)
	return nil
}
