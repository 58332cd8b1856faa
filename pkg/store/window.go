package store

import (
	"context"
	"fmt"
	"hash"
	"io"
	"os"
	"sync"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/text/phrase"
)

// maxWindow is the maximum space that one window takes in the spool.
const maxWindow = 64 << 20

// Window lets a blob pass through the spool when the spool cannot hold all of it. It is a ring buffer on disk
// that holds a sliding range of the blob:
//
//	0            begin             front                  begin+capacity        size
//	|-- freed ---|---- present ----|-- missing or ahead --|-- no space yet -----|
//
// A window has one writer and one reader. The writer calls Admit to wait for space, WriteAt for pieces in any
// order, and at last Commit. The reader calls Wait and ReadAt, and then Free for the bytes that it no longer
// needs, which moves the window forward. A window does not survive the process.
type Window struct {
	spool    *Spool
	digest   string
	size     int64
	capacity int64 // in bytes; a multiple of PieceSize
	path     string
	file     *file // the ring buffer: see fileOffset

	mu sync.Mutex // guards the fields below
	// changed is closed and replaced to wake the callers that wait for a change of the fields below.
	changed chan struct{}

	// begin is the offset at which the window starts. The bytes before it were freed, or never requested. It is the
	// start of a piece, or size.
	begin int64
	// front is the offset of the first missing byte. All bytes from begin up to front are present.
	front int64
	// ahead has the offsets of the pieces after front that have arrived out of order.
	ahead map[int64]bool
	// hash covers all bytes before front. It is nil if the window did not start at the first byte.
	hash hash.Hash

	committed bool
	// err is the reason why the window can no longer be used, or nil.
	err    error
	closed bool
}

// Window opens a window for a blob of the given size. The window starts at the start of the piece that
// contains the offset from. Window fails with ErrSpoolFull if the spool has no space for it now, and with
// ErrTooLarge if the spool is too small for any window.
func (sp *Spool) Window(digest string, size, from int64) (*Window, error) {
	if _, err := parseDigest(digest); err != nil {
		return nil, err
	}
	isSizeValid := size >= 0 && size <= maxBlobSize
	if !isSizeValid || from < 0 || from > size {
		return nil, fmt.Errorf("%w: window for %s from byte %d of %d", ErrInvalid, digest, from, size)
	}

	// minLimit is what the spool may hold even while its disk is short of space.
	capacity := windowCapacity(sp.minLimit, size)
	if capacity > sp.limit {
		return nil, fmt.Errorf("%w: the whole spool has %s (%d bytes), less than one piece: raise limits.spool",
			ErrTooLarge, phrase.Bytes(sp.limit), sp.limit)
	}

	begin := from - from%PieceSize
	w := &Window{
		spool:    sp,
		digest:   digest,
		size:     size,
		capacity: capacity,
		path:     sp.newTrashPath(), // the next start empties the trash, so a crash leaves no file behind
		changed:  make(chan struct{}),
		begin:    begin,
		front:    begin,
		ahead:    map[int64]bool{},
	}
	if begin == 0 {
		w.hash = digests.New(digest)
	}

	trash, err := sp.addWindow(w)
	sp.deleteDropped(trash)
	if err != nil {
		return nil, err
	}
	if err := w.createFile(); err != nil {
		return nil, err
	}
	return w, nil
}

// createFile creates the file of the ring buffer. After an error, the window is closed.
func (w *Window) createFile() error {
	f, err := w.spool.disk.open("window", w.path, os.O_RDWR|os.O_CREATE|os.O_TRUNC)
	if err != nil {
		_ = w.Close()
		return err
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed { // the store was closed in the meantime
		f.close()
		return ErrClosed
	}
	w.file = f
	return nil
}

// windowCapacity returns the capacity of a window for a blob of the given size, in a spool with the given
// limit. A window takes at most a quarter of the limit, to leave space for other windows and for whole blobs.
// It has at least one piece, and no more pieces than the blob.
func windowCapacity(limit, size int64) int64 {
	allowedPieces := max(min(maxWindow, limit/4)/PieceSize, 1)
	blobPieces := max(int64(pieceCount(size)), 1)
	return min(allowedPieces, blobPieces) * PieceSize
}

// WindowRoom returns how many bytes of a blob of that size can be in a window at once.
func (sp *Spool) WindowRoom(size int64) int64 { return windowCapacity(sp.minLimit, size) }

// addWindow reserves the space for a window, and may evict blobs for it. The caller must pass the dropped
// entries to deleteDropped.
func (sp *Spool) addWindow(w *Window) ([]droppedEntry, error) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	if sp.closed {
		return nil, ErrClosed
	}

	if sp.mustWaitForWindowsLocked(w) {
		return nil, fmt.Errorf("%w: %s waits until other blobs have passed", ErrSpoolFull, w.digest)
	}

	trash, err := sp.reserveLocked(w.digest, w.capacity)
	if err != nil {
		return trash, err
	}

	sp.used += w.capacity
	sp.windowBytes += w.capacity
	if sp.windows == nil {
		sp.windows = map[*Window]bool{}
	}
	sp.windows[w] = true
	return trash, nil
}

// mustWaitForWindowsLocked reports whether a new window has to wait until others are closed. A blob that is
// larger than its window occupies it for a long time, so it gets none if all windows together would take more
// than half of the spool. The caller holds sp.mu.
func (sp *Spool) mustWaitForWindowsLocked(w *Window) bool {
	if w.size <= w.capacity {
		return false
	}
	if sp.windowBytes <= 0 {
		return false // there is no other window to wait for
	}
	return sp.windowBytes+w.capacity > sp.limitLocked()/2
}

// Room returns how many bytes can be in the window at once.
func (w *Window) Room() int64 { return w.capacity }

// Begin returns the offset of the first byte that can still be read or written.
func (w *Window) Begin() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.begin
}

// Front returns the offset up to which the blob has arrived without a gap.
func (w *Window) Front() int64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.front
}

// notifyChange wakes all waiting callers. The caller holds mu.
func (w *Window) notifyChange() {
	close(w.changed)
	w.changed = make(chan struct{})
}

// waitUntil waits until condition returns true, the window fails, or ctx ends. It calls condition with mu
// held.
func (w *Window) waitUntil(ctx context.Context, condition func() bool) error {
	for {
		w.mu.Lock()
		err := w.err
		done := condition()
		changed := w.changed
		w.mu.Unlock()

		switch {
		case err != nil:
			return fmt.Errorf("streaming %s through the spool: %w", w.digest, err)
		case done:
			return nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Admit waits until the window has space for all bytes before the offset end.
func (w *Window) Admit(ctx context.Context, end int64) error {
	return w.waitUntil(ctx, func() bool { return end <= w.begin+w.capacity })
}

// Missing lists the ranges that have not arrived, as Ingest.Missing does.
func (w *Window) Missing() []Range {
	w.mu.Lock()
	defer w.mu.Unlock()

	var missing []Range
	for off := w.front; off < w.size; {
		gapEnd := w.nextPresent(off)
		if gapEnd > off {
			missing = append(missing, Range{Off: off, Len: gapEnd - off})
		}
		off = w.nextMissing(gapEnd)
	}
	return missing
}

// nextPresent returns the offset of the first piece at or after off that has arrived out of order, or the size
// of the blob if there is none. The caller holds mu.
func (w *Window) nextPresent(off int64) int64 {
	// Nothing beyond the window can be present.
	searchEnd := min(w.begin+w.capacity, w.size)
	for ; off < searchEnd; off += PieceSize {
		if w.ahead[off] {
			return off
		}
	}
	return w.size
}

// nextMissing returns the offset of the first missing piece at or after off, or the size of the blob if there
// is none. off must not be before front. The caller holds mu.
func (w *Window) nextMissing(off int64) int64 {
	for ; off < w.size; off += PieceSize {
		if !w.ahead[off] {
			return off
		}
	}
	return w.size
}

// fileOffset returns the position in the ring buffer of the blob's byte at off.
func (w *Window) fileOffset(off int64) int64 { return off % w.capacity }

// WriteAt writes whole pieces. Admit must have returned successfully for the end of these pieces.
func (w *Window) WriteAt(p []byte, off int64) (int, error) {
	for n := 0; n < len(p); {
		piece := p[n:min(n+PieceSize, len(p))]
		if err := w.writePiece(piece, off+int64(n)); err != nil {
			return n, fmt.Errorf("writing %s at %d: %w", w.digest, off+int64(n), err)
		}
		n += len(piece)
	}
	return len(p), nil
}

// writePiece writes one piece, unless it is already present.
func (w *Window) writePiece(p []byte, off int64) error {
	isPresent, err := w.checkWrite(p, off)
	if err != nil {
		return err
	}
	if isPresent {
		return nil
	}

	if err := w.file.writeAt(p, w.fileOffset(off)); err != nil {
		return err
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.ahead[off] = true
	return w.advance(p, off)
}

// checkWrite returns an error unless p may be written as the piece at off. It also reports whether that piece
// has already arrived.
func (w *Window) checkWrite(p []byte, off int64) (isPresent bool, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.err != nil {
		return false, w.err
	}

	end := off + int64(len(p))
	startsAtPiece := off >= 0 && off%PieceSize == 0
	endsAtPieceEnd := end%PieceSize == 0 || end == w.size
	fitsInWindow := end <= min(w.begin+w.capacity, w.size)
	if !startsAtPiece || !endsAtPieceEnd || !fitsInWindow {
		return false, fmt.Errorf("%w: %d bytes are not a piece in the window from %d on", ErrInvalid, len(p), w.begin)
	}
	return off < w.front || w.ahead[off], nil
}

// advance moves front past the pieces that are present, and hashes them. p is the piece that was just written
// at off. The caller holds mu.
func (w *Window) advance(p []byte, off int64) error {
	oldFront := w.front
	for w.ahead[w.front] && w.err == nil {
		n := min(PieceSize, w.size-w.front)
		if err := w.hashPiece(p, off, n); err != nil {
			return err
		}
		delete(w.ahead, w.front)
		w.front += n
	}

	if w.front > oldFront {
		w.notifyChange()
	}
	return w.err
}

// hashPiece adds the piece at front, which has n bytes, to the hash. written is the piece that was just
// written at the offset writtenAt. If that offset is front, hashPiece uses these bytes. Otherwise it reads the
// piece from the file. The caller holds mu.
func (w *Window) hashPiece(written []byte, writtenAt, n int64) error {
	if w.hash == nil {
		return nil
	}

	piece := written
	if writtenAt != w.front {
		buf := getPiece()
		defer putPiece(buf)
		piece = buf[:n]
		if _, err := w.readRing(piece, w.fileOffset(w.front)); err != nil {
			return err
		}
	}

	w.hash.Write(piece)
	w.spool.hashedBytes.Add(n)
	return nil
}

// readRing fills p from the position at of the ring buffer. It returns ErrDamaged if the file ends too early.
func (w *Window) readRing(p []byte, at int64) (int, error) {
	n, err := w.file.readFull(p, at)
	if err == nil && n < len(p) {
		return n, fmt.Errorf("%w: %w", ErrDamaged, io.ErrUnexpectedEOF)
	}
	return n, err
}

// readableEnd returns the offset up to which the reader may read. The last piece becomes readable only after
// Commit, so the reader never gets all of a blob that fails the verification. The caller holds mu.
func (w *Window) readableEnd() int64 {
	hasLastPiece := w.size > 0 && w.front >= w.size
	if !hasLastPiece || w.committed {
		return w.front
	}
	lastPieceStart := (w.size - 1) / PieceSize * PieceSize
	return max(w.begin, lastPieceStart)
}

// Wait blocks until there is data at off, and returns the number of available bytes, or 0 at the end of the
// blob. It returns ErrAbsent if the window has already moved past off.
func (w *Window) Wait(ctx context.Context, off int64) (n int64, err error) {
	if off < 0 || off > w.size {
		return 0, fmt.Errorf("%w: offset %d of %s, which has %d bytes", ErrInvalid, off, w.digest, w.size)
	}

	isFreed := false
	err = w.waitUntil(ctx, func() bool {
		n = w.readableEnd() - off
		isFreed = off < w.begin
		return n > 0 || isFreed || off == w.size
	})
	if err == nil && isFreed {
		return 0, fmt.Errorf("%w: byte %d of %s has passed", ErrAbsent, off, w.digest)
	}
	return max(n, 0), err
}

// ReadAt reads bytes that Wait has reported as available. Like Reader.ReadAt, it returns ErrAbsent or io.EOF
// if it reads fewer bytes than requested.
func (w *Window) ReadAt(p []byte, off int64) (n int, err error) {
	w.mu.Lock()
	begin := w.begin
	readableEnd := w.readableEnd()
	err = w.err
	w.mu.Unlock()
	if err != nil {
		return 0, fmt.Errorf("reading %s: %w", w.digest, err)
	}
	if off < begin || off > readableEnd {
		return 0, fmt.Errorf("reading %s at %d: %w", w.digest, off, ErrAbsent)
	}

	// The range may wrap around the end of the ring buffer, and then needs two reads.
	want := min(int64(len(p)), readableEnd-off)
	for int64(n) < want {
		at := w.fileOffset(off + int64(n))
		partLen := min(want-int64(n), w.capacity-at)
		part := p[n : int64(n)+partLen]

		read, err := w.readRing(part, at)
		n += read
		if err != nil {
			return n, fmt.Errorf("reading %s at %d: %w", w.digest, off+int64(n), diskErr(err))
		}
	}

	switch {
	case n == len(p):
		return n, nil
	case off+int64(n) == w.size:
		return n, io.EOF
	}
	return n, ErrAbsent
}

// Free releases the whole pieces before off that have arrived, which makes space for the next pieces.
func (w *Window) Free(off int64) {
	w.mu.Lock()
	defer w.mu.Unlock()

	// Free only bytes that have arrived. Round down to the start of a piece, except at the end of the blob,
	// whose last piece may be short.
	off = min(off, w.front)
	if off < w.size {
		off -= off % PieceSize
	}
	if off > w.begin {
		w.begin = off
		w.notifyChange()
	}
}

// Commit verifies the blob when all of it has arrived. It returns ErrIncomplete if bytes are missing, and
// ErrDigestMismatch if the content is wrong. If the window did not start at the first byte, Commit can't check
// the digest, and the reader must verify the content. After a successful Commit, the bytes in the window can
// still be read.
func (w *Window) Commit() error {
	w.mu.Lock()
	defer w.mu.Unlock()

	switch {
	case w.err != nil:
		return fmt.Errorf("committing %s: %w", w.digest, w.err)
	case w.front != w.size:
		return fmt.Errorf("%w: %d of %d bytes of %s have arrived", ErrIncomplete, w.front, w.size, w.digest)
	}

	// A window without a hash did not start at the first byte, so it is committed without a check.
	if w.hash != nil {
		if sum := digests.Sum(w.hash); sum != w.digest {
			w.spool.mismatches.Add(1)
			w.err = fmt.Errorf("%w: it is %s", ErrDigestMismatch, sum)
			w.notifyChange()
			return fmt.Errorf("committing %s: %w", w.digest, w.err)
		}
	}

	w.committed = true
	w.notifyChange()
	return nil
}

// Abort makes the reader fail with an error that wraps ErrAborted and err, and releases the window's space.
func (w *Window) Abort(err error) error {
	w.shutDown(fmt.Errorf("%w: %w", ErrAborted, err))
	return nil
}

// Close releases the window's space. Later reads and writes fail.
func (w *Window) Close() error {
	w.shutDown(ErrClosed)
	return nil
}

// shutDown makes the window fail with cause, unless it has failed already. The first call also deletes the
// file and returns the space to the spool.
func (w *Window) shutDown(cause error) {
	w.mu.Lock()
	if w.err == nil {
		w.err = cause
		w.notifyChange()
	}
	wasClosed := w.closed
	f := w.file
	w.closed = true
	w.mu.Unlock()
	if wasClosed {
		return
	}

	f.close()
	if err := w.spool.disk.remove("window.remove", w.path); err != nil {
		w.spool.log.Warn("removing trash; the next start tries again", "path", w.path, "error", err)
	}

	w.spool.mu.Lock()
	defer w.spool.mu.Unlock()
	if w.spool.windows[w] {
		delete(w.spool.windows, w)
		w.spool.used -= w.capacity
		w.spool.windowBytes -= w.capacity
	}
}
