package store

import (
	"errors"
	"fmt"
	"io"
	"math"
	"sync"

	bolt "go.etcd.io/bbolt"
)

// A blob is hashed while it arrives, so that Commit has little left to do. Pieces arrive in any order, but
// must be hashed in order. So after each write, the writer hashes the present pieces that follow the hashed
// part of the blob. For example, if pieces 0, 2 and 3 are present, only piece 0 is hashed. The write of piece
// 1 then hashes 1, 2 and 3.
//
// One goroutine at a time uses the hash: the one that has set entry.hashing. From time to time it saves the
// state of the hash in cache.db, as a checkpoint from which a restarted process continues.

// maxCatchUpBytes limits how much a writer hashes in addition to its own bytes when its pieces close a gap, so
// that its stream does not stop for long. Later writes and Commit hash the rest.
const maxCatchUpBytes = 4 << 20

// piecePool holds buffers for one piece.
var piecePool = sync.Pool{New: func() any { return new([PieceSize]byte) }}

func getPiece() *[PieceSize]byte  { return piecePool.Get().(*[PieceSize]byte) }
func putPiece(b *[PieceSize]byte) { piecePool.Put(b) }

// inMemory is a part of a blob that was just written, and so can be hashed without reading it back. The zero
// value has no bytes.
type inMemory struct {
	off   int64
	bytes []byte
}

// slice returns the n bytes at the offset off of the blob. ok is false unless m has all of them.
func (m inMemory) slice(off, n int64) (p []byte, ok bool) {
	start := off - m.off
	if start < 0 || start+n > int64(len(m.bytes)) {
		return nil, false
	}
	return m.bytes[start : start+n], true
}

// advanceHash hashes the next pieces until one is missing, or budget bytes have been hashed. It reads the
// pieces that are not in written from disk.
func (e *entry) advanceHash(written inMemory, budget int64) error {
	e.mu.Lock()
	defer e.mu.Unlock()

	for budget > 0 && e.err == nil {
		if e.hashing {
			return nil // the goroutine that is hashing checks for more work after each piece
		}
		firstGap := e.offset(e.firstMissing)
		if e.hashed >= firstGap {
			return nil // the next piece is missing, or the whole blob is hashed
		}

		n := min(firstGap-e.hashed, PieceSize)
		if err := e.hashNextPiece(written, n); err != nil {
			return err
		}
		budget -= n
	}
	return nil
}

// hashNextPiece hashes the piece after the hashed part of the blob, which has n bytes. The caller holds mu.
// hashNextPiece releases it during the work, so that readers and other writers can continue.
func (e *entry) hashNextPiece(written inMemory, n int64) error {
	e.hashing = true
	off := e.hashed
	data := e.data
	e.mu.Unlock()

	err := e.hashPiece(written, data, off, n)
	if err == nil && e.isCheckpointDue(off+n) {
		e.saveCheckpoint(off + n)
	}

	e.mu.Lock()
	if err == nil {
		e.hashed = off + n
	}
	e.hashing = false
	e.cond.Broadcast()
	return err
}

// isCheckpointDue reports whether to save a checkpoint after the first hashed bytes. None is due at the end of
// the blob. Only the goroutine that has set hashing may call it.
func (e *entry) isCheckpointDue(hashed int64) bool {
	return hashed-e.checkpointed >= e.spool.checkpointEvery && hashed < e.size
}

// hashPiece adds the n bytes at the offset off to the hash. It takes them from written if it can, and otherwise
// reads them from data. If it fails, the hash is unchanged. Only the goroutine that has set hashing may call it.
func (e *entry) hashPiece(written inMemory, data *file, off, n int64) error {
	if piece, ok := written.slice(off, n); ok {
		e.hash.Write(piece)
		e.spool.hashedBytes.Add(n)
		return nil
	}

	if data == nil {
		return ErrClosed
	}
	buf := getPiece()
	defer putPiece(buf)
	read, err := data.readFull(buf[:n], off)
	if err != nil {
		return fmt.Errorf("reading back %s at %d: %w", e.digest(), off, err)
	}
	if int64(read) < n {
		return fmt.Errorf("reading back %s at %d: %w: %w", e.digest(), off, ErrDamaged, io.ErrUnexpectedEOF)
	}

	e.hash.Write(buf[:n])
	e.spool.hashedBytes.Add(n)
	return nil
}

// acquireHash waits until no other goroutine is hashing, and sets hashing until releaseHash is called.
func (e *entry) acquireHash() {
	e.mu.Lock()
	for e.hashing {
		e.cond.Wait()
	}
	e.hashing = true
	e.mu.Unlock()
}

func (e *entry) releaseHash() {
	e.mu.Lock()
	e.hashing = false
	e.cond.Broadcast()
	e.mu.Unlock()
}

// finishHash hashes the rest of the blob. All pieces must be present.
func (e *entry) finishHash() error {
	const unlimitedBudget = math.MaxInt64
	if err := e.advanceHash(inMemory{}, unlimitedBudget); err != nil {
		return err
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	switch {
	case e.err != nil:
		return e.err
	case e.hashed != e.size:
		return fmt.Errorf("%w: hashed %d of %d bytes of %s", ErrIncomplete, e.hashed, e.size, e.digest())
	}
	return nil
}

// saveCheckpoint stores the state of the hash, which covers the first hashed bytes of the blob. Only the
// goroutine that has set hashing may call it. A failure is only logged: without the checkpoint, a
// restarted process just has to read and hash more.
func (e *entry) saveCheckpoint(hashed int64) {
	e.mu.Lock()
	ingestNonce := e.nonce
	e.mu.Unlock()

	encoded, err := checkpoint{nonce: ingestNonce, size: e.size, hashed: hashed, hash: e.hash}.encode()
	if err == nil {
		err = e.spool.cache.update("checkpoint.put", func(tx *bolt.Tx) error {
			return tx.Bucket(bucketCheckpoints).Put(e.key[:], encoded)
		})
	}
	if err != nil {
		e.spool.log.Warn("storing a checkpoint", "digest", e.digest(), "error", err)
		return
	}

	e.mu.Lock()
	e.checkpointed = hashed
	e.mu.Unlock()
}

// mayHaveCheckpoint reports whether cache.db may have a checkpoint of this entry. The caller holds mu.
func (e *entry) mayHaveCheckpoint() bool {
	if e.nonce == (nonce{}) {
		return false // the blob was already committed when the store was opened, or its ingest never began
	}
	if !e.ready {
		return true // the ingest was found on disk, and its checkpoint has not been read
	}
	return e.checkpointed != 0
}

// forgetCheckpoint removes the checkpoint of this ingest. It leaves the checkpoint of a later ingest of the
// same blob, which has another nonce (the random ID of an ingest).
func (e *entry) forgetCheckpoint() {
	e.mu.Lock()
	ingestNonce := e.nonce
	mayHaveCheckpoint := e.mayHaveCheckpoint()
	e.mu.Unlock()
	if !mayHaveCheckpoint {
		return
	}

	err := e.spool.cache.update("checkpoint.delete", func(tx *bolt.Tx) error {
		b := tx.Bucket(bucketCheckpoints)
		if !checkpointHasNonce(b.Get(e.key[:]), ingestNonce) {
			return nil
		}
		return b.Delete(e.key[:])
	})
	if err != nil && !errors.Is(err, ErrClosed) {
		e.spool.log.Warn("removing a checkpoint; the next start tries again", "digest", e.digest(), "error", err)
	}
}
