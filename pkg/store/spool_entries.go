package store

import (
	"fmt"
	"path/filepath"
	"strconv"
	"time"

	"github.com/fanout-io/fanout/internal/text/phrase"
)

// This file adds entries to the spool, counts their users, and evicts and removes them. An entry is the state
// of one blob, which is either committed (complete and verified) or an unfinished ingest.
//
// Methods whose names end in Locked require that the caller holds Spool.mu. Deleting a large file is slow, so
// these methods only move files to the trash directory and return them as "trash". The caller must pass that
// to deleteDropped after it has released the lock.

// claimWriter finds or creates the entry of a blob, and makes the caller its writer. If isNew is true, the
// entry's prepareMu is locked, and the caller must call entry.create. trash may be non-empty even with an
// error. isExempt applies to a new entry.
func (sp *Spool) claimWriter(
	k key, digest string, size int64, isExempt bool,
) (e *entry, isNew bool, trash []droppedEntry, err error) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	if sp.closed {
		return nil, false, nil, ErrClosed
	}

	if existing := sp.entries[k]; existing != nil {
		if err := sp.refuseWriterLocked(existing, digest, size); err != nil {
			return nil, false, nil, err
		}
		if existing.size == size {
			sp.addWriterLocked(existing, digest)
			return existing, false, nil, nil
		}

		// One of the two sizes is wrong, so the progress so far can't be used.
		cause := fmt.Errorf("%w: started with %d bytes, now %d", ErrSizeMismatch, existing.size, size)
		trash = sp.dropLocked(existing, cause)
	}

	if !isExempt {
		evicted, err := sp.reserveLocked(digest, size)
		trash = append(trash, evicted...)
		if err != nil {
			return nil, false, trash, err
		}
	}

	// prepareMu stays locked until entry.create has finished, so that a reader that finds the entry waits for
	// its files.
	e = newEntry(sp, k, size)
	e.exempt.Store(isExempt)
	e.prepareMu.Lock()
	sp.addLocked(e)
	sp.addWriterLocked(e, digest)
	return e, true, trash, nil
}

// refuseWriterLocked returns the reason why an existing entry can't get a writer, or nil.
func (sp *Spool) refuseWriterLocked(e *entry, digest string, size int64) error {
	switch {
	case e.committed && e.size != size:
		return fmt.Errorf("%w: %s is committed with %d bytes, not %d", ErrSizeMismatch, digest, e.size, size)
	case e.committed:
		sp.lru.MoveToBack(e.lruElem) // the request counts as a use of the blob
		return fmt.Errorf("%w: %s", ErrExists, digest)
	case e.hasWriter:
		return fmt.Errorf("%w: %s", ErrBusy, digest)
	}
	return nil
}

// addWriterLocked makes the caller the writer of an entry, until it calls releaseWriter.
func (sp *Spool) addWriterLocked(e *entry, digest string) {
	e.rememberLongDigest(digest)
	e.hasWriter = true
	e.openCount++
	sp.lru.MoveToBack(e.lruElem)
}

// addLocked adds an entry to the spool as the most recently used one.
func (sp *Spool) addLocked(e *entry) {
	sp.entries[e.key] = e
	e.lruElem = sp.lru.PushBack(e)
	sp.used += e.countedBytes()
}

// reserveLocked evicts entries until size more bytes fit into the spool. If that is not possible, it evicts
// nothing and returns ErrSpoolFull. digest is only used in the error message.
func (sp *Spool) reserveLocked(digest string, size int64) (trash []droppedEntry, err error) {
	limit := sp.limitLocked()
	victims, enough := sp.victimsLocked(sp.used + size - limit)
	if !enough {
		return nil, fmt.Errorf("%w: %s needs %s, but %s of %s are in use, and too little of that can be "+
			"evicted because it is being read or received",
			ErrSpoolFull, digest, phrase.Bytes(size), phrase.Bytes(sp.used), phrase.Bytes(limit))
	}
	return sp.evictLocked(victims), nil
}

// victimsLocked chooses the entries to evict in order to free need bytes, and reports whether they are enough.
// It takes only entries that are neither open nor exempt, committed blobs before unfinished blobs, and the least recently
// used first.
func (sp *Spool) victimsLocked(need int64) (victims []*entry, enough bool) {
	// The first pass takes the committed blobs, and the second pass the unfinished ones.
	for _, wantCommitted := range []bool{true, false} {
		for el := sp.lru.Front(); el != nil && need > 0; el = el.Next() {
			e := el.Value.(*entry)
			isEvictable := e.openCount == 0 && e.countedBytes() > 0
			if isEvictable && e.committed == wantCommitted {
				victims = append(victims, e)
				need -= e.size
			}
		}
	}
	return victims, need <= 0
}

func (sp *Spool) evictLocked(victims []*entry) (trash []droppedEntry) {
	for _, e := range victims {
		trash = append(trash, sp.dropLocked(e, errEvicted)...)
		sp.evictedBlobs.Add(1)
		sp.evictedBytes.Add(e.size)
	}
	return trash
}

var (
	errEvicted = fmt.Errorf("%w: evicted", ErrNotFound)
	errMoved   = fmt.Errorf("%w: moved out of the spool", ErrNotFound)
)

// drop removes an entry and its files, and makes its readers fail with cause.
func (sp *Spool) drop(e *entry, cause error) {
	sp.mu.Lock()
	trash := sp.dropLocked(e, cause)
	sp.mu.Unlock()
	sp.deleteDropped(trash)
}

// droppedEntry is an entry that was removed from the spool. deleteDropped still has to delete its file, and
// its checkpoint (the saved state of its hash) in cache.db.
type droppedEntry struct {
	entry *entry
	// path is the entry's content in the trash directory. It is empty if the file could not be moved there.
	path string
}

// dropLocked removes an entry from the spool, and makes its readers fail with cause. It moves the content to
// the trash directory. So the file name is free at once, and the slow deletion of a large file happens later,
// without the lock.
func (sp *Spool) dropLocked(e *entry, cause error) (trash []droppedEntry) {
	if e.isRemoved() {
		return nil
	}

	delete(sp.entries, e.key)
	sp.lru.Remove(e.lruElem)
	e.lruElem = nil
	sp.used -= e.countedBytes()
	e.fail(cause)
	if e.moved {
		return nil // the file belongs to its new owner
	}

	contentPath := e.blobPath()
	if !e.committed {
		// An ingest has its content elsewhere, and has a second file, which lists the pieces that have arrived.
		contentPath = sp.dataPath(e.key)
		if err := sp.disk.remove("drop.pieces.remove", sp.piecesPath(e.key)); err != nil {
			sp.log.Warn("removing an ingest's pieces", "digest", e.digest(), "error", err)
		}
	}

	trashPath := sp.newTrashPath()
	if err := sp.disk.rename("drop.rename", contentPath, trashPath); err != nil {
		// Delete the file now instead. If it stayed under its name, the next Open would restore the entry.
		if err := sp.disk.remove("drop.remove", contentPath); err != nil {
			sp.log.Warn("removing content", "digest", e.digest(), "error", err)
		}
		return []droppedEntry{{entry: e}}
	}
	return []droppedEntry{{entry: e, path: trashPath}}
}

// newTrashPath returns an unused path in the trash directory.
func (sp *Spool) newTrashPath() string {
	return filepath.Join(sp.trashDir(), strconv.FormatUint(sp.trashSeq.Add(1), 10))
}

// deleteDropped deletes the files and the checkpoints of dropped entries. The caller must not hold sp.mu.
func (sp *Spool) deleteDropped(trash []droppedEntry) {
	for _, t := range trash {
		t.entry.forgetCheckpoint()
		if t.path == "" {
			continue
		}
		if err := sp.disk.remove("trash.remove", t.path); err != nil {
			sp.log.Warn("removing trash; the next start tries again", "path", t.path, "error", err)
		}
	}
}

// acquire finds the entry of a blob, and protects it from eviction until the caller calls release.
func (sp *Spool) acquire(k key, digest string) (*entry, error) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	if sp.closed {
		return nil, ErrClosed
	}

	e := sp.entries[k]
	if e == nil {
		return nil, fmt.Errorf("%w: %s is not in the spool", ErrNotFound, digest)
	}

	e.rememberLongDigest(digest)
	e.openCount++
	sp.lru.MoveToBack(e.lruElem)
	return e, nil
}

// release ends a use of an entry. Call it once after acquire, or after any other increase of openCount.
func (sp *Spool) release(e *entry) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	sp.releaseLocked(e)
}

// releaseWriter is like release, for the entry's writer. Afterwards the blob may get another writer.
func (sp *Spool) releaseWriter(e *entry) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	e.hasWriter = false
	e.ingest = nil
	sp.releaseLocked(e)
}

// releaseLocked ends one use of an entry. After the last use, it closes the files and records the time.
func (sp *Spool) releaseLocked(e *entry) {
	e.openCount--
	if e.openCount > 0 {
		return
	}

	e.closeFiles()
	if e.moved {
		sp.dropLocked(e, errMoved) // this leaves no trash
	}
	if e.isRemoved() {
		return
	}

	sp.lru.MoveToBack(e.lruElem)
	if e.committed {
		// An error is harmless: the time is only needed for the order of eviction after a restart.
		_ = sp.disk.touch("blob.touch", e.blobPath(), time.Now())
	}
}

// Evict removes a committed blob that has no readers, so that its space is free before it is needed. It
// reports whether it has removed the blob.
func (sp *Spool) Evict(digest string) (removed bool) {
	k, err := parseDigest(digest)
	if err != nil {
		return false
	}

	sp.mu.Lock()
	var trash []droppedEntry
	e := sp.entries[k]
	isEvictable := e != nil && e.committed && e.openCount == 0
	if isEvictable && !sp.closed {
		trash = sp.dropLocked(e, errEvicted)
	}
	sp.mu.Unlock()

	sp.deleteDropped(trash)
	return len(trash) > 0
}
