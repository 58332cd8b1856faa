package store

import (
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// Ingest is the writer of a blob. A blob has at most one writer at a time. The ingest ends with Commit, Abort
// or Close. Later calls have no effect, or fail with ErrClosed.
//
// The blob is written in pieces of PieceSize bytes, in any order. After each piece, the ingest writes a mark
// with the piece's checksum to a second file, so that a later process can find out which pieces are present.
type Ingest struct {
	entry *entry
	// lifetimeMu is held for reading during a write, and for writing while the ingest ends. It guards done.
	lifetimeMu sync.RWMutex
	done       bool
}

// Status returns the progress of the blob.
func (in *Ingest) Status() Status { return in.entry.status() }

// Missing lists the missing ranges in order, aligned to pieces. Adjacent pieces form one range.
func (in *Ingest) Missing() []Range {
	e := in.entry
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.committed || !e.ready {
		return nil
	}

	var missing []Range
	for start := e.present.nextClear(0, e.numPieces); start < e.numPieces; {
		end := e.present.nextSet(start, e.numPieces)
		missing = append(missing, Range{Off: e.offset(start), Len: e.offset(end) - e.offset(start)})
		start = e.present.nextClear(end, e.numPieces)
	}
	return missing
}

// WriteAt writes whole pieces. off must be the start of a piece, and p must end at the end of a piece or of
// the blob. Calls may run concurrently. Pieces that are already present are skipped, whatever p contains for
// them.
//
// n is the number of bytes at the start of p that are now present. On a full disk, WriteAt returns ErrNoSpace
// and keeps the pieces that it has written.
func (in *Ingest) WriteAt(p []byte, off int64) (n int, err error) {
	e := in.entry
	end := off + int64(len(p))
	if !e.isWholePieces(off, end) {
		return 0, fmt.Errorf("%w: write of %d bytes at %d into %s of %d bytes is not whole pieces of it",
			ErrInvalid, len(p), off, e.digest(), e.size)
	}

	in.lifetimeMu.RLock()
	defer in.lifetimeMu.RUnlock()
	if in.done {
		return 0, fmt.Errorf("writing %s: %w", e.digest(), ErrClosed)
	}

	if err := e.admitRest(); err != nil {
		return 0, err
	}

	endPiece := pieceCount(end)
	for piece := int(off / PieceSize); piece < endPiece; {
		next, written, err := e.writeNextRun(piece, endPiece, p[n:])
		if err != nil {
			return n, fmt.Errorf("writing %s at %d: %w", e.digest(), e.offset(piece), err)
		}
		piece = next
		n = int(e.offset(next) - off)

		// Only the bytes that were written are hashed from memory. A piece that was already present is hashed
		// from disk, because its stored bytes may differ from p.
		budget := int64(len(written.bytes)) + maxCatchUpBytes
		if err := e.advanceHash(written, budget); err != nil {
			return n, fmt.Errorf("writing %s: %w", e.digest(), err)
		}
	}

	e.startWriteBack()
	return len(p), nil
}

// isWholePieces reports whether the bytes [off,end) are whole pieces of the blob.
func (e *entry) isWholePieces(off, end int64) bool {
	if off < 0 || off > e.size || end > e.size {
		return false
	}
	endsAtPieceEnd := end%PieceSize == 0 || end == e.size
	return off%PieceSize == 0 && endsAtPieceEnd
}

// pieceRun is a run: the adjacent pieces [start,end), which are written to disk at once.
type pieceRun struct {
	start, end int
	// data and marks are the entry's two files. They are nil if the entry has closed them.
	data, marks *file
}

// maxRun is the maximum number of pieces in a run.
const maxRun = 16

// marksPool holds buffers for the marks of one run.
var marksPool = sync.Pool{New: func() any { return new([maxRun * markSize]byte) }}

// writeNextRun writes the run that begins at the piece start, or skips that piece if it is already present. p
// has the content of the pieces [start,limit). It returns the next piece to process, and the bytes that it has
// written.
func (e *entry) writeNextRun(start, limit int, p []byte) (next int, written inMemory, err error) {
	run, isPresent, err := e.reserveRun(start, limit)
	if err != nil {
		return 0, inMemory{}, err
	}
	if isPresent {
		return start + 1, inMemory{}, nil
	}

	content := p[:e.offset(run.end)-e.offset(start)]
	err = e.writeRun(run, content)
	e.releaseRun(run, err == nil)
	return run.end, inMemory{off: e.offset(start), bytes: content}, err
}

// reserveRun marks the longest possible run within the pieces [start,limit) as busy, so that it can be written
// without the lock. If the piece start is already present, it reserves nothing.
func (e *entry) reserveRun(start, limit int) (run pieceRun, isPresent bool, err error) {
	e.mu.Lock()
	defer e.mu.Unlock()

	// If another call is writing the piece, wait for its result.
	for e.err == nil && e.busy.isSet(start) && !e.present.isSet(start) {
		e.cond.Wait()
	}
	if e.err != nil {
		return pieceRun{}, false, e.err
	}
	if e.present.isSet(start) {
		return pieceRun{}, true, nil
	}

	end := start
	maxEnd := min(limit, start+maxRun)
	for end < maxEnd && !e.busy.isSet(end) && !e.present.isSet(end) {
		e.busy.set(end)
		end++
	}
	return pieceRun{start: start, end: end, data: e.data, marks: e.piecesFile}, false, nil
}

// releaseRun ends the reservation of a run. Its pieces become present if they were written.
func (e *entry) releaseRun(run pieceRun, wasWritten bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for i := run.start; i < run.end; i++ {
		e.busy.clear(i)
	}
	if wasWritten {
		e.markPresent(run.start, run.end)
		e.updated = time.Now()
	}
	e.cond.Broadcast()
}

// writeRun writes a run, whose content is p. It writes the data before the marks, so that the pieces count as
// missing if the process is killed in between.
func (e *entry) writeRun(run pieceRun, p []byte) error {
	if run.data == nil || run.marks == nil {
		return ErrClosed
	}
	if err := run.data.writeAt(p, e.offset(run.start)); err != nil {
		return err
	}

	buf := marksPool.Get().(*[maxRun * markSize]byte)
	defer marksPool.Put(buf)
	encoded := buf[:0]
	for i := run.start; i < run.end; i++ {
		at := e.offset(i) - e.offset(run.start)
		encoded = binary.LittleEndian.AppendUint32(encoded, pieceMark(p[at:at+e.pieceLen(i)]))
	}
	return run.marks.writeAt(encoded, headerSize+int64(run.start)*markSize)
}

// NewReader opens a reader of the same blob. It always returns a reader. If the blob can no longer be read,
// the reader's methods return the error.
func (in *Ingest) NewReader() *Reader {
	e := in.entry
	if err := e.spool.addReader(e); err != nil {
		return failedReader(e, err)
	}
	if err := e.prepare(); err != nil {
		e.spool.release(e)
		return failedReader(e, err)
	}
	return &Reader{entry: e}
}

// addReader counts one more user of an entry, so that the blob is not evicted until release is called.
func (sp *Spool) addReader(e *entry) error {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	if sp.closed {
		return ErrClosed
	}
	if e.isRemoved() {
		return e.failure()
	}
	e.openCount++
	return nil
}

// Commit verifies the size and the digest of the blob, marks it as complete, and ends the ingest. If pieces
// are missing, it returns ErrIncomplete. If the content does not match (ErrDigestMismatch) or its file is
// damaged (ErrDamaged), it removes the content, makes all readers fail, and ends the ingest. After any other
// error the ingest stays open: call Commit again, or close it and open a new ingest.
func (in *Ingest) Commit() error {
	in.lifetimeMu.Lock()
	defer in.lifetimeMu.Unlock()

	e := in.entry
	sp := in.entry.spool
	if in.done {
		return fmt.Errorf("committing %s: %w", e.digest(), ErrClosed)
	}

	err := in.verify()
	if err == nil {
		err = sp.disk.rename("commit.rename", sp.dataPath(e.key), sp.blobPath(e.key, e.size))
	}
	if err != nil {
		if errors.Is(err, ErrDigestMismatch) || errors.Is(err, ErrDamaged) {
			sp.drop(e, err)
			in.done = true
			sp.releaseWriter(e)
		}
		return fmt.Errorf("committing %s: %w", e.digest(), err)
	}

	e.markCommitted()

	// The next Open of the store repairs anything that fails from here on, so Commit does not return such an
	// error.
	if err := sp.disk.remove("commit.pieces.remove", sp.piecesPath(e.key)); err != nil {
		sp.log.Warn("removing a committed blob's pieces", "digest", e.digest(), "error", err)
	}
	e.forgetCheckpoint()

	in.done = true
	sp.releaseWriter(e)
	return nil
}

// markCommitted records that the blob is committed, and releases what only an unfinished blob needs.
func (e *entry) markCommitted() {
	// Writing e.committed requires both locks, so that it can be read with either.
	e.spool.mu.Lock()
	e.mu.Lock()
	e.committed = true
	marks := e.piecesFile
	e.piecesFile = nil
	e.present = nil
	e.busy = nil
	e.hash = nil
	e.mu.Unlock()
	e.spool.mu.Unlock()

	marks.close()
}

// verify hashes the rest of the blob, and checks its size and digest.
func (in *Ingest) verify() error {
	e := in.entry
	e.mu.Lock()
	err := e.err
	missing := e.size - e.received
	data := e.data
	e.mu.Unlock()
	switch {
	case err != nil:
		return err
	case data == nil:
		return ErrClosed
	case missing > 0:
		return fmt.Errorf("%w: %d of %d bytes are missing", ErrIncomplete, missing, e.size)
	}

	if err := e.finishHash(); err != nil {
		return err
	}
	e.acquireHash()
	defer e.releaseHash()

	length, err := data.size()
	if err != nil {
		return err
	}
	if length != e.size {
		return fmt.Errorf("%w: the file has %d bytes, not %d", ErrDamaged, length, e.size)
	}
	return e.checkDigest(data)
}

// checkDigest returns ErrDigestMismatch unless the finished hash matches the digest. The caller has called
// acquireHash.
func (e *entry) checkDigest(data *file) error {
	if digests.Sum(e.hash) == e.digest() {
		return nil
	}
	if e.resumed {
		// The hash was restored from a checkpoint, which an earlier process saved. The checkpoint may be wrong
		// although the content is right. So hash everything again from disk before reporting a mismatch.
		if err := e.rehashFromDisk(data); err != nil {
			return err // resumed stays set, so the next Commit replaces the incomplete hash
		}
		e.resumed = false
		if digests.Sum(e.hash) == e.digest() {
			return nil
		}
	}

	e.spool.mismatches.Add(1)
	return fmt.Errorf("%w: it is %s", ErrDigestMismatch, digests.Sum(e.hash))
}

// rehashFromDisk replaces the hash with a new one of the whole content of data.
func (e *entry) rehashFromDisk(data *file) error {
	e.hash = digests.New(e.digest())
	for i := range e.numPieces {
		if err := e.hashPiece(inMemory{}, data, e.offset(i), e.pieceLen(i)); err != nil {
			return err
		}
	}
	return nil
}

// Abort ends the ingest and removes the content. Readers get an error that wraps ErrAborted and err. After
// Commit it has no effect.
func (in *Ingest) Abort(err error) error {
	in.lifetimeMu.Lock()
	defer in.lifetimeMu.Unlock()
	if in.done {
		return nil
	}
	in.done = true

	cause := ErrAborted
	if err != nil {
		cause = fmt.Errorf("%w: %w", ErrAborted, err)
	}

	in.entry.spool.drop(in.entry, cause)
	in.entry.spool.releaseWriter(in.entry)
	return nil
}

// Close ends the ingest, and keeps its progress for the next Ingest of the same digest. Readers wait for that
// next ingest until their contexts end. A blob without any content and without readers is removed. After
// Commit or Abort, Close has no effect.
func (in *Ingest) Close() error {
	in.lifetimeMu.Lock()
	defer in.lifetimeMu.Unlock()
	if in.done {
		return nil
	}
	in.done = true

	e := in.entry
	e.saveHashProgress()
	e.spool.dropIfEmptyAndUnread(e)
	e.spool.releaseWriter(e)
	return nil
}

// saveHashProgress saves the state of the hash as a checkpoint, so that the next process does not hash the
// same bytes again.
func (e *entry) saveHashProgress() {
	e.acquireHash()
	e.mu.Lock()
	hashed := e.hashed
	hasUnsavedProgress := e.err == nil && e.hashed > e.checkpointed
	e.mu.Unlock()
	if hasUnsavedProgress {
		e.saveCheckpoint(hashed)
	}
	e.releaseHash()
}

// dropIfEmptyAndUnread removes a blob that has no content and no reader. The caller is the blob's writer.
func (sp *Spool) dropIfEmptyAndUnread(e *entry) {
	sp.mu.Lock()
	var trash []droppedEntry
	isWriterOnlyUser := e.openCount == 1
	if isWriterOnlyUser && e.status().Received == 0 {
		trash = sp.dropLocked(e, fmt.Errorf("%w: nothing of %s was received", ErrNotFound, e.digest()))
	}
	sp.mu.Unlock()
	sp.deleteDropped(trash)
}
