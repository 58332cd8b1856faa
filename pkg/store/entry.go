package store

import (
	"container/list"
	"crypto/rand"
	"errors"
	"fmt"
	"hash"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// entry is the state of one blob in the spool. All readers and the writer of the blob share it. An entry is in
// one of these states:
//
//	unfinished, not ready   it is being created, or was found on disk and has not been opened since
//	unfinished, ready       its pieces can be written and read; this is called an ingest
//	committed               its content is complete, and has matched the digest
//	committed, unverified   it was committed before the machine restarted, and must be hashed again
//
// An unfinished blob has two files. The .data file has the content. The .pieces file has a header, and a mark
// (a checksum) for each piece that was written. The files are open only while the entry has a reader or a
// writer. Call create for a new entry, and prepare before using an existing one.
//
// After its removal from the spool, the entry lives on while a reader has it open.
type entry struct {
	spool *Spool
	key   key
	// longDigest is set for a SHA-512 digest, which can't be derived from the key. The first caller that looks the
	// entry up by its digest sets it.
	longDigest atomic.Pointer[string]
	size       int64
	numPieces  int
	// exempt is set if the blob does not count towards the spool's limit: see exempt.go. It is written with Spool.mu
	// held, and never cleared.
	exempt atomic.Bool

	// The following fields are guarded by Spool.mu.
	lruElem   *list.Element // the element in Spool.lru; nil after the entry's removal
	openCount int           // the number of readers and writers; the entry is evicted only at 0
	hasWriter bool
	ingest    *Ingest // the writer, once it is prepared
	moved     bool    // the file has left the spool: see move.go

	// The following fields are written with both Spool.mu and mu held, and may be read with either.
	committed bool
	// unverified means that the blob was committed in an earlier boot of the machine, and has not been verified
	// since. Its file is then in Spool.unverifiedDir.
	unverified bool

	// prepareMu is held while a caller creates the files, or reads an ingest or an unverified blob from disk.
	prepareMu sync.Mutex

	// mu guards the remaining fields.
	mu         sync.Mutex
	cond       sync.Cond // signals that a piece is no longer busy, or that hashing has ended
	err        error     // the reason why the entry can no longer be used, or nil
	data       *file     // the content; nil while the entry is not open
	piecesFile *file     // the .pieces file of an open ingest
	nonce      nonce     // the random ID of this ingest, which ties checkpoints to it
	started    time.Time // when the ingest began
	updated    time.Time // when a piece was last written, or the file's modification time after a restart

	// ready is set once the fields below match the files on disk.
	ready        bool
	present      bitset    // the pieces that have been written
	busy         bitset    // the pieces that are being written
	received     int64     // the number of bytes in the present pieces
	firstMissing int       // the index of the first piece that is not present
	waiters      []*waiter // the readers' calls that wait for a piece

	// hashing works as a lock for hash: only the goroutine that has set it may use the hash, and can do so
	// without holding mu.
	hashing bool
	hash    hash.Hash
	hashed  int64 // the number of hashed bytes; always whole pieces, or size

	// A checkpoint is the state of the hash, saved in cache.db so that a restarted process can continue from
	// there.
	checkpointed int64 // the number of bytes that the stored checkpoint covers
	resumed      bool  // true if the hash was restored from a checkpoint

	// fresh means that all hashed bytes were hashed since the files were last opened.
	fresh bool
	// synced means that Spool.Sync has succeeded since the files were last opened.
	synced bool
	// writtenBack is the offset up to which the kernel was asked to write the content to the disk.
	writtenBack int64
}

func newEntry(sp *Spool, k key, size int64) *entry {
	e := &entry{spool: sp, key: k, size: size, numPieces: pieceCount(size)}
	e.cond.L = &e.mu
	return e
}

// digest returns the digest of the content.
func (e *entry) digest() string {
	if name := e.longDigest.Load(); name != nil {
		return *name
	}
	return e.key.String()
}

// rememberLongDigest records the digest by which the entry was found, if it can't be derived from the key. The caller
// holds Spool.mu.
func (e *entry) rememberLongDigest(digest string) {
	if digests.IsSHA512(digest) && e.longDigest.Load() == nil {
		e.longDigest.Store(&digest)
	}
}

// blobPath returns the path of the committed content. The caller holds Spool.mu or mu.
func (e *entry) blobPath() string {
	if e.unverified {
		return filepath.Join(e.spool.unverifiedDir(), blobName(e.key, e.size))
	}
	return e.spool.blobPath(e.key, e.size)
}

// isRemoved reports whether the entry was removed from the spool. The caller holds Spool.mu.
func (e *entry) isRemoved() bool { return e.lruElem == nil }

// failure returns the reason why the entry can no longer be used, or nil.
func (e *entry) failure() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.err
}

// pieceLen returns the length of piece i. Only the last piece can be shorter than PieceSize.
func (e *entry) pieceLen(i int) int64 { return min(PieceSize, e.size-int64(i)*PieceSize) }

// offset returns the offset at which piece i begins. If i is the number of pieces, it returns the size of the
// blob.
func (e *entry) offset(i int) int64 { return min(int64(i)*PieceSize, e.size) }

func (e *entry) status() Status {
	e.mu.Lock()
	defer e.mu.Unlock()

	st := Status{
		Digest:    e.digest(),
		Size:      e.size,
		Received:  e.received,
		Hashed:    e.hashed,
		Committed: e.committed,
		Exempt:    e.exempt.Load(),
		StartedAt: e.started,
		UpdatedAt: e.updated,
	}
	if e.committed {
		st.Received = e.size
		st.Hashed = e.size
	}
	return st
}

// fail makes all readers and the writer fail with cause. Only the first cause is kept.
func (e *entry) fail(cause error) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.err != nil {
		return
	}

	e.err = cause
	for _, w := range e.waiters {
		w.wake()
	}
	e.waiters = e.waiters[:0]
	e.cond.Broadcast()
}

func (e *entry) closeFiles() {
	e.mu.Lock()
	data := e.data
	marks := e.piecesFile
	e.data = nil
	e.piecesFile = nil
	e.fresh = false
	e.synced = false
	e.mu.Unlock()

	data.close()
	marks.close()
}

// available returns the number of contiguous bytes that are present at the offset off. The caller holds mu.
func (e *entry) available(off int64) int64 {
	switch {
	case e.committed:
		return e.size - off
	case !e.ready || off >= e.size:
		return 0
	case off < e.offset(e.firstMissing):
		return e.offset(e.firstMissing) - off
	}

	// off is at or after the first gap. Count the bytes up to the next missing piece.
	piece := int(off / PieceSize)
	nextMissing := e.present.nextClear(piece, e.numPieces)
	if nextMissing == piece {
		return 0
	}
	return e.offset(nextMissing) - off
}

// markPresent marks the pieces [start,end) as present, and wakes the readers that wait for them. The caller
// holds mu.
func (e *entry) markPresent(start, end int) {
	e.present.setRange(start, end)
	e.received += e.offset(end) - e.offset(start)

	fillsFirstGap := start <= e.firstMissing && e.firstMissing < end
	if fillsFirstGap {
		e.firstMissing = e.present.nextClear(end, e.numPieces)
	}

	e.wakeWaiters(func(w *waiter) bool {
		piece := int(w.off / PieceSize)
		return start <= piece && piece < end
	})
}

// wakeWaiters wakes and removes the waiters for which shouldWake returns true. The caller holds mu.
func (e *entry) wakeWaiters(shouldWake func(*waiter) bool) {
	keep := e.waiters[:0]
	for _, w := range e.waiters {
		if shouldWake(w) {
			w.wake()
		} else {
			keep = append(keep, w)
		}
	}
	clear(e.waiters[len(keep):])
	e.waiters = keep
}

// create creates the files of a new ingest. It unlocks prepareMu, which Spool.claimWriter has locked so that
// no reader prepares the entry before its files exist.
func (e *entry) create() error {
	defer e.prepareMu.Unlock()
	err := e.createFiles()
	if err != nil {
		e.fail(err)
	}
	return err
}

// createFiles creates the .data and .pieces files, and initializes the entry as empty. The data file comes
// first, because a data file without a .pieces file is discarded after a crash.
func (e *entry) createFiles() error {
	hdr := header{nonce: newNonce(), key: e.key, size: e.size, started: time.Now()}

	data, err := e.spool.disk.open("ingest.data", e.spool.dataPath(e.key), os.O_RDWR|os.O_CREATE|os.O_TRUNC)
	if err != nil {
		return err
	}
	if err := data.truncate(e.size); err != nil {
		data.close()
		return err
	}

	marks, err := e.spool.disk.open("ingest.pieces", e.spool.piecesPath(e.key), os.O_RDWR|os.O_CREATE|os.O_TRUNC)
	if err != nil {
		data.close()
		return err
	}
	if err := marks.writeAt(hdr.encode(), 0); err != nil {
		data.close()
		marks.close()
		return err
	}

	if err := e.attachFiles(data, marks); err != nil {
		return err
	}
	return e.install(ingestState{
		header:     hdr,
		present:    newBitset(e.numPieces),
		checkpoint: checkpoint{hash: digests.New(e.digest())},
	})
}

// install sets the state of an ingest that was read from disk or newly created, and makes the entry ready.
func (e *entry) install(state ingestState) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.err != nil {
		return e.err
	}

	e.nonce = state.header.nonce
	e.started = state.header.started
	e.present = state.present
	e.busy = newBitset(e.numPieces)

	e.hash = state.checkpoint.hash
	e.hashed = state.checkpoint.hashed
	e.checkpointed = state.checkpoint.hashed
	e.resumed = state.checkpoint.hashed > 0
	e.fresh = !e.resumed

	e.recountPresent()
	if e.updated.IsZero() {
		e.updated = e.started
	}
	e.ready = true
	return nil
}

// recountPresent computes received and firstMissing from the present pieces, by marking each series of them
// again. The caller holds mu.
func (e *entry) recountPresent() {
	e.received = 0
	e.firstMissing = 0

	start := e.present.nextSet(0, e.numPieces)
	for start < e.numPieces {
		end := e.present.nextClear(start, e.numPieces)
		e.markPresent(start, end)
		start = e.present.nextSet(end, e.numPieces)
	}
}

// prepare makes the entry usable for a reader or a writer. It opens the files if they are closed, restores an
// ingest that an earlier process left behind, and hashes an unverified blob.
func (e *entry) prepare() error {
	e.prepareMu.Lock()
	defer e.prepareMu.Unlock()

	e.mu.Lock()
	err := e.err
	isCommitted := e.committed
	isReady := e.ready
	isOpen := e.data != nil
	e.mu.Unlock()
	if err != nil {
		return err
	}

	if isCommitted {
		if isOpen {
			return nil
		}
		return e.openCommitted()
	}

	if !isOpen {
		if err := e.openIngest(); err != nil {
			return err
		}
	}
	if isReady {
		return nil
	}
	return e.restore()
}

// openCommitted opens the file of a committed blob. It verifies the content first if the blob is unverified.
func (e *entry) openCommitted() error {
	e.mu.Lock()
	path := e.blobPath()
	isUnverified := e.unverified
	e.mu.Unlock()

	f, err := e.spool.disk.open("blob", path, os.O_RDONLY)
	if err != nil {
		return missingAsDamaged(err)
	}

	if isUnverified {
		if err := e.verifyAfterRestart(f); err != nil {
			f.close()
			return err
		}
	}
	return e.attachFiles(f, nil /* a committed blob has no .pieces file */)
}

// openIngest opens the existing files of an ingest.
func (e *entry) openIngest() error {
	data, err := e.spool.disk.open("ingest.data", e.spool.dataPath(e.key), os.O_RDWR)
	if err != nil {
		return missingAsDamaged(err)
	}
	marks, err := e.spool.disk.open("ingest.pieces", e.spool.piecesPath(e.key), os.O_RDWR)
	if err != nil {
		data.close()
		return missingAsDamaged(err)
	}
	return e.attachFiles(data, marks)
}

// attachFiles stores open files in the entry. If the entry has failed in the meantime, it closes them instead,
// and returns the failure.
func (e *entry) attachFiles(data, marks *file) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.err != nil {
		data.close()
		marks.close()
		return e.err
	}
	e.data = data
	e.piecesFile = marks
	return nil
}

// missingAsDamaged wraps the error for a missing file in ErrDamaged. Callers then drop the entry, and
// receiving the blob again repairs it.
func missingAsDamaged(err error) error {
	if errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	return err
}

func newNonce() (n nonce) {
	rand.Read(n[:]) // never fails: crypto/rand ends the program instead
	return n
}
