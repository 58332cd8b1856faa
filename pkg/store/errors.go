package store

import (
	"errors"
	"fmt"
)

var (
	// ErrLocked means that another process, or another Store of this one, has the directory open.
	ErrLocked = errors.New("store: directory is in use by another process")
	// ErrClosed means that the store, ingest or reader is closed.
	ErrClosed = errors.New("store: closed")
	// ErrNotFound means that nothing is stored under that name.
	ErrNotFound = errors.New("store: not found")
	// ErrInvalid means that an argument is not valid, such as a malformed digest, a negative size, or a write
	// that does not consist of whole pieces.
	ErrInvalid = errors.New("store: invalid argument")

	// ErrBusy means that the digest already has a writer.
	ErrBusy = errors.New("store: blob already has a writer")
	// ErrExists means that the blob is already committed. Open it instead.
	ErrExists = errors.New("store: blob is committed already")

	// ErrTooLarge means that a blob, a manifest or a value exceeds its size limit. Retrying does not help.
	ErrTooLarge = errors.New("store: too large")
	// ErrNoSpace means that there is currently no space: the spool is full of content in use, or the disk is
	// full. Retrying later may help.
	ErrNoSpace = errors.New("store: no space")
	// ErrSpoolFull means that the spool has reached its limit, and that too much of its content is in use to
	// be evicted. The disk may still have free space. It wraps ErrNoSpace.
	ErrSpoolFull = fmt.Errorf("%w in the spool", ErrNoSpace)

	// ErrSizeMismatch means that the blob is stored with a size that differs from the requested size.
	ErrSizeMismatch = errors.New("store: size does not match")
	// ErrDigestMismatch means that the content does not match its digest. The store does not keep that
	// content.
	ErrDigestMismatch = errors.New("store: content does not match its digest")

	// ErrIncomplete means that pieces are still missing.
	ErrIncomplete = errors.New("store: blob is incomplete")
	// ErrAbsent means that the requested bytes can't be read now. Usually they have not arrived yet. A Window
	// also returns it for bytes that it has already moved past, and for the last piece before Commit.
	ErrAbsent = errors.New("store: bytes have not arrived")
	// ErrAborted means that the ingest was aborted and its content removed.
	ErrAborted = errors.New("store: ingest was aborted")
	// ErrDamaged means that stored data is missing, unreadable, or different from what was written. Open also
	// returns it for a meta.db whose format this version can't read.
	ErrDamaged = errors.New("store: stored data is damaged")
)
