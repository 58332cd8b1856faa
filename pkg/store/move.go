package store

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// The file of a committed blob can move out of the spool, so that its new owner need not copy it. That takes two steps:
// Sync, which may take long, and MoveTo. The caller keeps a reader open from the first to the second.
//
// The readers of a moved blob continue, and more may join them. The spool forgets the blob when the last one is closed.

const (
	// writeBackBytes is how much of an exempt blob is hashed before the kernel is asked to write it to the disk.
	writeBackBytes = 8 << 20
	// cachedBytes is how much of such a blob stays in the kernel's page cache while it arrives. That is enough for the
	// sites that follow it. Without a limit, a large layer would push everything else out of the cache.
	cachedBytes = 128 << 20
)

// Sync makes sure that the file of a committed blob matches its digest, and is on the disk. If it is damaged, Sync
// removes the blob, and returns ErrDigestMismatch or ErrDamaged.
func (sp *Spool) Sync(ctx context.Context, digest string) error {
	r, err := sp.Open(digest)
	if err != nil {
		return err
	}
	defer r.Close()

	e := r.entry
	e.mu.Lock()
	isCommitted := e.committed
	isFresh := e.fresh
	data := e.data
	e.mu.Unlock()
	if !isCommitted {
		return fmt.Errorf("syncing %s: %w", digest, ErrIncomplete)
	}
	if data == nil {
		return fmt.Errorf("syncing %s: %w", digest, ErrClosed)
	}

	// The new owner will not hash the file, and a file that has waited on the disk may have changed.
	if !isFresh {
		if err := sp.Verify(ctx, digest); err != nil {
			return err
		}
	}

	// After a failed sync the kernel may drop the unwritten pages, and report success to the next sync.
	err = data.sync()
	if errors.Is(err, ErrClosed) {
		return fmt.Errorf("syncing %s: %w", digest, err)
	}
	if err != nil {
		err = fmt.Errorf("syncing %s: %w: %w", digest, ErrDamaged, err)
		sp.drop(e, err)
		return err
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	e.fresh = true
	e.synced = true
	return nil
}

// MoveTo renames the file of a blob to path, and replaces a file that is there. The file gets the present time, and the
// permissions of its new directory without the right to execute. The caller must sync that directory.
//
// MoveTo returns ErrNotFound unless Sync has prepared the blob. After any error, the spool still has the blob.
func (sp *Spool) MoveTo(digest, path string) error {
	k, err := parseDigest(digest)
	if err != nil {
		return err
	}
	dir, err := os.Stat(filepath.Dir(path))
	if err != nil {
		return err
	}

	sp.mu.Lock()
	defer sp.mu.Unlock()
	e := sp.entries[k]
	if sp.closed || e == nil || !e.isReadyToMove() {
		return fmt.Errorf("%w: the spool has no synced file of %s", ErrNotFound, digest)
	}

	from := e.blobPath()
	if err := os.Chmod(from, dir.Mode().Perm()&^0o111); err != nil {
		return err
	}
	if err := sp.disk.touch("move.touch", from, time.Now()); err != nil {
		return err
	}
	if err := sp.disk.rename("move.rename", from, path); err != nil {
		return err
	}

	sp.exemptLocked(e)
	e.moved = true
	return nil
}

// isReadyToMove reports whether the entry has a file that Sync has prepared. The caller holds Spool.mu.
func (e *entry) isReadyToMove() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.synced && !e.moved
}

// startWriteBack lets the kernel write the hashed part of an exempt blob to the disk, while the rest is still
// arriving. Sync then has little left to wait for.
func (e *entry) startWriteBack() {
	if !e.exempt.Load() {
		return
	}

	e.mu.Lock()
	start := e.writtenBack
	end := e.hashed
	isDue := end-start >= writeBackBytes
	if isDue {
		e.writtenBack = end
	}
	data := e.data
	e.mu.Unlock()

	if !isDue || data == nil || e.spool.disk.noSync {
		return
	}
	writeBack(data.osFile, start, end-start)
	if end > cachedBytes {
		dropFromCache(data.osFile, end-cachedBytes)
	}
}
