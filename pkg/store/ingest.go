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
	isWithinBlob := off >= 0 && off <= e.size && end <= e.size
	endsAtPieceEnd := end%PieceSize == 0 || end == e.size
	if !isWithinBlob || off%PieceSize != 0 || !endsAtPieceEnd {
		return 0, fmt.Errorf("%w: write of %d bytes at %d into %s of %d bytes is not whole pieces of it",
			ErrInvalid, len(p), off, e.digest(), e.size)
	}

	in.lifetimeMu.RLock()
	defer in.lifetimeMu.RUnlock()
	if in.done {
		return 0, fmt.Errorf("writing %s: %w", e.digest(), ErrClosed)
	}

	first := int(off / PieceSize)
	endPiece := pieceCount(end)
	for i := first; i < endPiece; {
		next, wrote, err := e.writeNextRun(i, endPiece, p[e.offset(i)-off:])
		if err != nil {
			return int(e.offset(i) - off), fmt.Errorf("writing %s at %d: %w", e.digest(), e.offset(i), err)
		}

		// Hash newly written pieces from memory. For a piece that was already present, run stays nil, so that
		// it is hashed from disk: its stored bytes may differ from p.
		var run []byte
		if wrote {
			run = p[e.offset(i)-off : e.offset(next)-off]
		}
		if err := e.advanceHash(run, e.offset(i), int64(len(run))+maxCatchUpBytes); err != nil {
			return int(e.offset(next) - off), fmt.Errorf("writing %s: %w", e.digest(), err)
		}
		i = next
	}
	return len(p), nil
}

// maxRun is the maximum number of pieces in a run, which is a series of adjacent pieces that are written to
// disk at once.
const maxRun = 16

// marksPool holds buffers for the marks of one run.
var marksPool = sync.Pool{New: func() any { return new([maxRun * markSize]byte) }}

// writeNextRun ensures that piece i is present, and returns the index of the next piece to process. p has the
// content of the pieces from i up to, but not including, end.
//
// If piece i is already present, writeNextRun writes nothing, and wrote is false. Otherwise it writes all
// pieces from i up to next.
func (e *entry) writeNextRun(i, end int, p []byte) (next int, wrote bool, err error) {
	e.mu.Lock()
	// If another call is writing the piece, wait for its result.
	for e.err == nil && e.busy.isSet(i) && !e.present.isSet(i) {
		e.cond.Wait()
	}
	if e.err != nil {
		err = e.err
		e.mu.Unlock()
		return 0, false, err
	}
	if e.present.isSet(i) {
		e.mu.Unlock()
		return i + 1, false, nil
	}

	// Reserve the run by marking its pieces as busy, so that it can be written without the lock.
	j := i
	runLimit := min(end, i+maxRun)
	for j < runLimit && !e.busy.isSet(j) && !e.present.isSet(j) {
		e.busy.set(j)
		j++
	}
	data := e.data
	marks := e.piecesFile
	e.mu.Unlock()

	err = e.writeRun(data, marks, i, j, p[:e.offset(j)-e.offset(i)])

	e.mu.Lock()
	defer e.mu.Unlock()
	for k := i; k < j; k++ {
		e.busy.clear(k)
	}
	if err == nil {
		e.markPresent(i, j)
		e.updated = time.Now()
	}
	e.cond.Broadcast()
	return j, true, err
}

// writeRun writes the pieces [i,j), whose content is p. It writes the data before the marks, so that the
// pieces count as missing if the process is killed in between.
func (e *entry) writeRun(data, marks *file, i, j int, p []byte) error {
	if data == nil || marks == nil {
		return ErrClosed
	}
	if err := data.writeAt(p, e.offset(i)); err != nil {
		return err
	}

	buf := marksPool.Get().(*[maxRun * markSize]byte)
	defer marksPool.Put(buf)
	b := buf[:0]
	for k := i; k < j; k++ {
		at := e.offset(k) - e.offset(i)
		b = binary.LittleEndian.AppendUint32(b, pieceMark(p[at:at+e.pieceLen(k)]))
	}
	return marks.writeAt(b, headerSize+int64(i)*markSize)
}

// NewReader opens a reader of the same blob. It always returns a reader. If the blob can no longer be read,
// the reader's methods return the error.
func (in *Ingest) NewReader() *Reader {
	e := in.entry
	sp := in.entry.spool

	sp.mu.Lock()
	// Count the reader as a user of the entry, so that the blob is not evicted.
	var err error
	switch {
	case sp.closed:
		err = ErrClosed
	case e.lruElem == nil:
		// The entry was removed from the spool, and e.err is the reason.
		e.mu.Lock()
		err = e.err
		e.mu.Unlock()
	default:
		e.openCount++
	}
	sp.mu.Unlock()
	if err != nil {
		return failedReader(e, err)
	}

	if err := e.prepare(); err != nil {
		sp.release(e)
		return failedReader(e, err)
	}
	return &Reader{entry: e}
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

	// Writing e.committed requires both locks: see entry.
	sp.mu.Lock()
	e.mu.Lock()
	e.committed = true
	marks := e.piecesFile
	e.piecesFile = nil
	e.present = nil
	e.busy = nil
	e.hash = nil
	e.mu.Unlock()
	sp.mu.Unlock()
	marks.close()

	// The blob is committed now. The next Open of the store repairs anything that fails from here on, so Commit
	// does not return such an error.
	if err := sp.disk.remove("commit.pieces.remove", sp.piecesPath(e.key)); err != nil {
		sp.log.Warn("removing a committed blob's pieces", "digest", e.digest(), "error", err)
	}
	e.forgetCheckpoint()

	in.done = true
	sp.releaseWriter(e)
	return nil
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

	if digests.Sum(e.hash) == e.digest() {
		return nil
	}
	if e.resumed {
		// The hash was restored from a checkpoint, which an earlier process saved. The checkpoint may be wrong
		// although the content is right. So hash everything again from disk before reporting a mismatch.
		e.hash = digests.New(e.digest())
		for off := int64(0); off < e.size; off += PieceSize {
			if err := e.hashPiece(nil /* written */, 0 /* writtenAt */, off, min(PieceSize, e.size-off), data); err != nil {
				// The new hash is incomplete. Leave resumed set, so that the next Commit hashes everything
				// again.
				e.resumed = true
				return err
			}
		}
		e.resumed = false
		if digests.Sum(e.hash) == e.digest() {
			return nil
		}
	}

	e.spool.mismatches.Add(1)
	return fmt.Errorf("%w: it is %s", ErrDigestMismatch, digests.Sum(e.hash))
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
	sp := in.entry.spool

	// Save the state of the hash as a checkpoint, so that the next process does not hash the same bytes again.
	e.acquireHash()
	e.mu.Lock()
	hashed := e.hashed
	hasUnsavedProgress := e.err == nil && e.hashed > e.checkpointed
	e.mu.Unlock()
	if hasUnsavedProgress {
		e.saveCheckpoint(hashed)
	}
	e.releaseHash()

	// Remove the blob if it is empty and has no reader. This writer still counts in openCount, so 1 means that
	// there is no reader.
	sp.mu.Lock()
	var trash []droppedEntry
	if e.openCount == 1 && e.status().Received == 0 {
		trash = sp.dropLocked(e, fmt.Errorf("%w: nothing of %s was received", ErrNotFound, e.digest()))
	}
	sp.mu.Unlock()
	sp.deleteDropped(trash)
	sp.releaseWriter(e)
	return nil
}
