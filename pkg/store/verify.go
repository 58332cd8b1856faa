package store

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"

	"github.com/fanout-io/fanout/internal/names/digests"
)

// A committed blob is complete, and has matched its digest once. It is hashed again on two occasions:
//
//   - After a restart of the machine, because the spool does not sync its files. The blob is then "unverified"
//     until it is first opened, which calls verifyAfterRestart.
//   - On request, by Spool.Verify.

// setAsideBlobs moves the blobs that were committed in an earlier boot to the directory for unverified blobs.
// They were not synced, so a crash of the machine may have damaged them. The directory of a blob is the only
// record of whether it is verified, so setAsideBlobs can be interrupted and repeated at any point.
func (sp *Spool) setAsideBlobs() error {
	files, err := sp.disk.readDir("blob.list", sp.blobDir())
	if err != nil {
		return err
	}

	moved := 0
	for _, de := range files {
		if _, _, ok := parseBlobName(de.Name()); !ok {
			continue
		}
		from := filepath.Join(sp.blobDir(), de.Name())
		to := filepath.Join(sp.unverifiedDir(), de.Name())
		if err := sp.disk.rename("blob.unprove", from, to); err != nil {
			return err
		}
		moved++
	}

	if moved > 0 {
		sp.log.Info("the machine was restarted; each blob is verified when it is next opened", "count", moved)
	}
	return nil
}

// verifyAfterRestart hashes the content of an unverified blob, and moves the file back to the committed blobs if
// it matches. Content that is unreadable or different counts as damaged. The caller holds prepareMu, so one
// caller verifies the blob, and the others share the result.
func (e *entry) verifyAfterRestart(f *file) error {
	if err := e.compareWithDigest(f); err != nil {
		e.fail(err)
		return err
	}

	e.mu.Lock()
	e.fresh = true
	e.mu.Unlock()

	sp := e.spool
	sp.mu.Lock()
	defer sp.mu.Unlock()
	if e.isRemoved() {
		return e.failure()
	}

	from := e.blobPath() // in the directory for unverified blobs
	to := sp.blobPath(e.key, e.size)
	if err := sp.disk.rename("blob.proved", from, to); err != nil {
		sp.log.Warn("moving a verified blob; it will be verified again", "digest", e.digest(), "error", err)
		return nil
	}
	e.mu.Lock()
	e.unverified = false
	e.mu.Unlock()
	return nil
}

// compareWithDigest reads a file, and returns ErrDamaged unless its content matches the entry's digest.
func (e *entry) compareWithDigest(f *file) error {
	buf := getPiece()
	defer putPiece(buf)

	h := digests.New(e.digest())
	for off := int64(0); off < e.size; off += PieceSize {
		// Reading takes long, so stop if the entry was removed or closed in the meantime.
		if err := e.failure(); err != nil {
			return err
		}

		p := buf[:min(PieceSize, e.size-off)]
		n, err := f.readFull(p, off)
		e.spool.readBackBytes.Add(int64(n))
		if n < len(p) {
			return fmt.Errorf("%w: reading back %s at %d: %w", ErrDamaged, e.digest(), off,
				cmp.Or(err, io.ErrUnexpectedEOF))
		}
		h.Write(p)
	}

	if digests.Sum(h) != e.digest() {
		return fmt.Errorf("%w: %s differs from what was committed before the machine restarted", ErrDamaged,
			e.digest())
	}
	return nil
}

// ensureVerified verifies a blob if it is still unverified, by opening it. If that finds damage, the blob is
// removed, and ensureVerified returns nil. It returns an error only if the blob could not be opened and is
// still unverified.
func (sp *Spool) ensureVerified(k key, digest string) error {
	if !sp.isUnverified(k) {
		return nil
	}

	r, err := sp.Open(digest)
	if err == nil {
		return r.Close()
	}
	if sp.isUnverified(k) {
		return err
	}
	return nil // the blob was damaged and has been removed
}

func (sp *Spool) isUnverified(k key) bool {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	e := sp.entries[k]
	return e != nil && e.unverified
}

// Verify reads a committed blob, and removes it if it does not match its digest (ErrDigestMismatch) or its
// file is damaged (ErrDamaged). It returns ErrIncomplete for a blob that is not committed.
func (sp *Spool) Verify(ctx context.Context, digest string) error {
	r, err := sp.Open(digest)
	if err != nil {
		return err
	}
	defer r.Close()
	if !r.entry.status().Committed {
		return fmt.Errorf("verifying %s: %w", digest, ErrIncomplete)
	}

	actual, err := sp.hashContent(ctx, r, digest)
	if err != nil {
		return err
	}
	if actual != digest {
		sp.mismatches.Add(1)
		mismatch := fmt.Errorf("%w: committed content of %s changed on disk; dropped", ErrDigestMismatch, digest)
		sp.drop(r.entry, mismatch)
		return mismatch
	}
	return nil
}

// hashContent reads a whole blob, and returns its actual digest in the algorithm of the expected one. It
// removes the blob if its file is damaged.
func (sp *Spool) hashContent(ctx context.Context, r *Reader, expected string) (actual string, err error) {
	buf := getPiece()
	defer putPiece(buf)

	h := digests.New(expected)
	for off := int64(0); off < r.entry.size; {
		if ctx.Err() != nil {
			return "", context.Cause(ctx)
		}
		n, err := r.ReadAt(buf[:min(PieceSize, r.entry.size-off)], off)
		if errors.Is(err, ErrDamaged) {
			sp.drop(r.entry, err)
			return "", err
		}
		// After a partial read, go on. If the error lasts, the next read returns it without any bytes.
		if err != nil && n == 0 {
			return "", err
		}
		h.Write(buf[:n])
		off += int64(n)
	}
	return digests.Sum(h), nil
}
