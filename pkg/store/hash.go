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

// advanceHash hashes the next pieces until one is missing, or budget bytes have been hashed. written is the
// data that was just written at the offset writtenAt, and is hashed from memory. It may be nil. Other pieces
// are read from disk.
//
// If another goroutine is already hashing, advanceHash leaves the work to it, because that goroutine checks
// for more work after each piece.
func (e *entry) advanceHash(written []byte, writtenAt, budget int64) error {
	e.mu.Lock()
	defer e.mu.Unlock()

	for budget > 0 {
		// n is the length of the next piece to hash, or 0 if that piece is missing or the blob is fully
		// hashed.
		n := min(e.offset(e.firstMissing)-e.hashed, PieceSize)
		if e.hashing || e.err != nil || n <= 0 {
			return nil
		}

		e.hashing = true
		from := e.hashed
		data := e.data
		e.mu.Unlock()

		// Hash without the lock, so that readers and other writers can continue.
		err := e.hashPiece(written, writtenAt, from, n, data)
		hashed := from
		if err == nil {
			hashed += n
			isCheckpointDue := hashed-e.checkpointed >= e.spool.checkpointEvery
			if isCheckpointDue && hashed < e.size {
				e.saveCheckpoint(hashed)
			}
		}

		e.mu.Lock()
		e.hashing = false
		e.hashed = hashed
		e.cond.Broadcast()
		if err != nil {
			return err
		}
		budget -= n
	}
	return nil
}

// hashPiece adds the n bytes of the blob at the offset pieceAt to the hash. written, which may be nil, is a
// part of the blob that starts at the offset writtenAt. hashPiece takes the bytes from there if it can, and
// otherwise reads them from data. If it fails, the hash is unchanged. Only the goroutine that has set hashing
// may call it.
func (e *entry) hashPiece(written []byte, writtenAt, pieceAt, n int64, data *file) error {
	isInMemory := pieceAt >= writtenAt && pieceAt+n <= writtenAt+int64(len(written))
	if isInMemory {
		e.hash.Write(written[pieceAt-writtenAt:][:n])
		e.spool.hashedBytes.Add(n)
		return nil
	}

	if data == nil {
		return ErrClosed
	}
	buf := getPiece()
	defer putPiece(buf)
	read, err := data.readFull(buf[:n], pieceAt)
	if err != nil {
		return fmt.Errorf("reading back %s at %d: %w", e.digest(), pieceAt, err)
	}
	if int64(read) < n {
		return fmt.Errorf("reading back %s at %d: %w: %w", e.digest(), pieceAt, ErrDamaged, io.ErrUnexpectedEOF)
	}

	e.hash.Write(buf[:n])
	e.spool.hashedBytes.Add(n)
	return nil
}

// acquireHash waits until no other goroutine is hashing, and reserves the hash until releaseHash is called.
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
	if err := e.advanceHash(nil /* written */, 0 /* writtenAt */, unlimitedBudget); err != nil {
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
// goroutine that has reserved the hash may call it. A failure is only logged: without the checkpoint, a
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

// forgetCheckpoint removes the checkpoint of this ingest. It leaves the checkpoint of a later ingest of the
// same blob, which has another nonce (the random ID of an ingest).
func (e *entry) forgetCheckpoint() {
	e.mu.Lock()
	ingestNonce := e.nonce
	hasNoIngest := e.nonce == nonce{}
	hasSavedNothing := e.ready && e.checkpointed == 0
	e.mu.Unlock()
	if hasNoIngest || hasSavedNothing {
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
