package store

import (
	"container/list"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// PieceSize is the unit in which a blob is written, checked and resumed. The last piece of a blob may be
// shorter.
const PieceSize = 256 << 10

// Range is a part of a blob.
type Range struct{ Off, Len int64 }

// Status describes the progress of a blob.
type Status struct {
	Digest string
	// Size is the size of the whole blob, Received is the number of bytes that are present (in any order), and
	// Hashed is the number of bytes that have been hashed. For an unfinished blob that nobody has opened since
	// the store was opened, Received is taken from the blob's .pieces file without a check, and Hashed is 0.
	Size, Received, Hashed int64
	Committed              bool
	// Exempt is true if the blob does not count towards the limit of the spool: see Config.Claimed.
	Exempt bool
	// StartedAt is zero if an earlier process committed the blob.
	StartedAt, UpdatedAt time.Time
}

// Counters count events since the store was opened.
type Counters struct {
	// HashedBytes is the number of bytes that were hashed for ingests, including bytes that were hashed again
	// after a mismatch.
	HashedBytes int64
	// ReadBackBytes is the number of bytes that were read from disk to check them: against the checksums of
	// their pieces when an ingest was reopened, or against the digest when a blob was verified after a restart
	// of the machine.
	ReadBackBytes int64
	// EvictedBlobs and EvictedBytes count the blobs that were removed to make space. Unfinished ingests count
	// with their full size.
	EvictedBlobs, EvictedBytes int64
	// Mismatches is how often content did not match its digest.
	Mismatches int64
}

// Spool is a disk cache of limited size through which blobs pass. Call Ingest to write a blob, and Open to
// read it, even while it is arriving. A blob is "committed" once it is complete and has matched its digest. If
// a blob does not fit, call Window, which passes it through a ring buffer to a single reader.
//
// The package comment describes the files and the guarantees.
type Spool struct {
	dir   string
	disk  disk
	cache *cache
	log   *slog.Logger

	// limit is Config.SpoolBytes. While the disk is short of space, the effective limit is lower, down to minLimit.
	limit    int64
	minLimit int64
	// room returns how many more bytes the spool may write to its disk. It is Config.Room, and may be nil.
	room func() int64
	// claimed and admit are Config.Claimed and Config.Admit, and may be nil.
	claimed func(digest string) bool
	admit   func(digest string, missing int64) error
	// checkpointEvery is the number of bytes that are hashed between two checkpoints. A checkpoint is the
	// saved state of a blob's hash, from which a restarted process continues.
	checkpointEvery int64
	// trashSeq numbers the files in the trash directory.
	trashSeq atomic.Uint64

	// These are the values of Counters.
	hashedBytes   atomic.Int64
	readBackBytes atomic.Int64
	evictedBlobs  atomic.Int64
	evictedBytes  atomic.Int64
	mismatches    atomic.Int64

	mu      sync.Mutex // guards the fields below
	closed  bool
	entries map[key]*entry
	// lru has all entries, the least recently used first.
	lru     *list.List
	windows map[*Window]bool
	// used is the sum of the sizes of all entries that are not exempt, and the capacities of all windows.
	used int64
	// windowBytes is the part of used that belongs to windows.
	windowBytes int64
}

func (sp *Spool) ingestDir() string { return filepath.Join(sp.dir, "ingest") }

func (sp *Spool) blobDir() string { return filepath.Join(sp.dir, "blobs") }

func (sp *Spool) unverifiedDir() string { return filepath.Join(sp.dir, "unproved") }

func (sp *Spool) trashDir() string { return filepath.Join(sp.dir, "trash") }

func (sp *Spool) dataPath(k key) string { return filepath.Join(sp.ingestDir(), k.hex()+".data") }

func (sp *Spool) piecesPath(k key) string { return filepath.Join(sp.ingestDir(), k.hex()+".pieces") }

func (sp *Spool) blobPath(k key, size int64) string {
	return filepath.Join(sp.blobDir(), blobName(k, size))
}

func blobName(k key, size int64) string { return k.hex() + "." + strconv.FormatInt(size, 10) }

// Ingest opens the writer of a blob. The writer continues from the progress of an earlier writer or process.
// Progress for another size is dropped, because one of the two descriptors is wrong. Ingest fails with:
//
//   - ErrBusy if the blob has another writer.
//   - ErrExists if the blob is committed.
//   - ErrSizeMismatch if the blob is committed with another size.
//   - ErrTooLarge if the blob can never fit, and ErrSpoolFull if no space can be reserved now. In both cases, the
//     blob may still pass through a Window.
//
// Ingest may take long. To reopen the ingest of an earlier process, it reads the pieces that no checkpoint covers. It
// also verifies a blob that was committed before the machine was restarted.
func (sp *Spool) Ingest(digest string, size int64) (*Ingest, error) {
	k, err := parseDigest(digest)
	if err != nil {
		return nil, err
	}
	if size < 0 || size > maxBlobSize {
		return nil, fmt.Errorf("%w: size of %s is %d", ErrInvalid, digest, size)
	}
	isExempt := sp.IsExempt(digest)
	if size > sp.limit && !isExempt {
		return nil, fmt.Errorf("%w: %s has %s (%d bytes), the whole spool %s (%d)", ErrTooLarge, digest,
			phrase.Bytes(size), size, phrase.Bytes(sp.limit), sp.limit)
	}

	// A blob from before a restart of the machine may be damaged. Find that out first, so that such a blob is
	// received again instead of being refused with ErrExists.
	if err := sp.ensureVerified(k, digest); err != nil {
		return nil, err
	}

	e, isNew, trash, err := sp.claimWriter(k, digest, size, isExempt)
	sp.deleteDropped(trash) // claimWriter may have removed entries even if it failed
	if err != nil {
		return nil, err
	}

	if isNew {
		err = sp.createOrDrop(e)
	} else {
		err = sp.prepareOrDrop(e)
	}
	if err != nil {
		sp.releaseWriter(e)
		return nil, fmt.Errorf("opening ingest of %s: %w", digest, err)
	}

	ingest, err := sp.registerIngest(e)
	if err != nil {
		return nil, err
	}
	if err := e.admitRest(); err != nil {
		_ = ingest.Close()
		return nil, err
	}
	return ingest, nil
}

// createOrDrop creates the files of a new entry. It removes the entry if that fails.
func (sp *Spool) createOrDrop(e *entry) error {
	err := e.create()
	if err != nil {
		sp.drop(e, err)
	}
	return err
}

// prepareOrDrop opens the files of an existing entry. It removes the entry if they are damaged. After any other
// error, the entry keeps its progress.
func (sp *Spool) prepareOrDrop(e *entry) error {
	err := e.prepare()
	if errors.Is(err, ErrDamaged) {
		sp.drop(e, err)
	}
	return err
}

// registerIngest returns the writer of an entry that the caller has claimed. It records the writer in the
// entry, so that closing the spool closes it too.
func (sp *Spool) registerIngest(e *entry) (*Ingest, error) {
	in := &Ingest{entry: e}
	sp.mu.Lock()
	defer sp.mu.Unlock()
	if sp.closed {
		// The store was closed while the files were being opened. Give up the claim.
		e.hasWriter = false
		sp.releaseLocked(e)
		return nil, ErrClosed
	}
	e.ingest = in
	return in, nil
}

// Open opens a blob that is committed or in progress, or returns ErrNotFound. A blob that was committed
// before the machine was restarted is hashed when it is first opened, which may take long. If it does not
// match its digest, it is removed, and Open returns ErrDamaged.
func (sp *Spool) Open(digest string) (*Reader, error) {
	k, err := parseDigest(digest)
	if err != nil {
		return nil, err
	}
	e, err := sp.acquire(k, digest)
	if err != nil {
		return nil, err
	}

	if err := sp.prepareOrDrop(e); err != nil {
		sp.release(e)
		return nil, fmt.Errorf("opening %s: %w", digest, err)
	}
	return &Reader{entry: e}, nil
}

// Stat returns the progress of a blob, or ErrNotFound.
func (sp *Spool) Stat(digest string) (Status, error) {
	k, err := parseDigest(digest)
	if err != nil {
		return Status{}, err
	}

	sp.mu.Lock()
	e := sp.entries[k]
	if e != nil {
		e.rememberLongDigest(digest) // status can't derive a SHA-512 digest from the key
	}
	sp.mu.Unlock()

	if e == nil {
		return Status{}, fmt.Errorf("%w: %s is not in the spool", ErrNotFound, digest)
	}
	return e.status(), nil
}

// List returns the progress of all blobs, ordered by digest. It omits those whose files have moved.
func (sp *Spool) List() []Status {
	sp.mu.Lock()
	entries := make([]*entry, 0, len(sp.entries))
	for _, e := range sp.entries {
		if !e.moved {
			entries = append(entries, e)
		}
	}
	sp.mu.Unlock()

	statuses := make([]Status, len(entries))
	for i, e := range entries {
		statuses[i] = e.status()
	}
	slices.SortFunc(statuses, func(a, b Status) int { return strings.Compare(a.Digest, b.Digest) })
	return statuses
}

// Usage returns the number of bytes that are in use or reserved, and the configured limit. Exempt blobs do not count.
func (sp *Spool) Usage() (used, limit int64) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	return sp.used, sp.limit
}

// Counters returns the counters since the store was opened.
func (sp *Spool) Counters() Counters {
	return Counters{
		HashedBytes:   sp.hashedBytes.Load(),
		ReadBackBytes: sp.readBackBytes.Load(),
		EvictedBlobs:  sp.evictedBlobs.Load(),
		EvictedBytes:  sp.evictedBytes.Load(),
		Mismatches:    sp.mismatches.Load(),
	}
}

// Remove removes a blob that is damaged or no longer needed. Its readers fail with cause, or with ErrNotFound
// if cause is nil. Remove returns ErrBusy if the blob has a writer, which can call Abort instead.
func (sp *Spool) Remove(digest string, cause error) error {
	k, err := parseDigest(digest)
	if err != nil {
		return err
	}
	if cause == nil {
		cause = fmt.Errorf("%w: %s was removed", ErrNotFound, digest)
	}

	sp.mu.Lock()
	e := sp.entries[k]
	switch {
	case sp.closed:
		err = ErrClosed
	case e == nil:
		err = fmt.Errorf("%w: %s is not in the spool", ErrNotFound, digest)
	case e.hasWriter:
		err = fmt.Errorf("%w: %s", ErrBusy, digest)
	}
	sp.mu.Unlock()

	if err != nil {
		return err
	}
	sp.drop(e, cause)
	return nil
}

// close saves the progress of open ingests, and makes all readers and writers fail with ErrClosed.
func (sp *Spool) close() {
	sp.mu.Lock()
	sp.closed = true
	var writers []*Ingest
	all := make([]*entry, 0, len(sp.entries))
	for _, e := range sp.entries {
		all = append(all, e)
		if e.ingest != nil {
			writers = append(writers, e.ingest)
		}
	}
	windows := slices.Collect(maps.Keys(sp.windows))
	sp.mu.Unlock()

	// Close the writers before the entries fail, because a failed entry no longer saves its checkpoint.
	for _, in := range writers {
		_ = in.Close()
	}
	for _, w := range windows {
		_ = w.Close()
	}
	for _, e := range all {
		e.fail(ErrClosed)
		// Wait for a caller that is preparing the entry. It sees the failure, and opens no more files.
		e.prepareMu.Lock()
		e.closeFiles()
		e.prepareMu.Unlock()
	}
}
