// Package source decides where the manifests and blobs of images are read from, and in which order.
//
// A delivery reads from one Source, which is a Chain of two others. The first is Local: the cache and the
// registry of this site. The second is Sites: the agents of other sites. Neighbors puts those sites in order:
// the members of the group, then the parent group, and last the groups below. To add another kind of source,
// implement Source and add it to the chain.
//
// Server handles the other direction. It lets other sites read the content of this site.
package source

import (
	"cmp"
	"context"
	"io"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// Source is a place from which the content of records can be read.
type Source interface {
	// Manifest returns the manifest with the digest of the request.
	Manifest(ctx context.Context, req transfer.Request) (Manifest, error)
	// Has reports whether the source has a foreign layer, which is a layer that a registry need not store. If
	// it returns an error, the answer is unknown.
	Has(ctx context.Context, req transfer.Request) (bool, error)
	// Open starts to read a blob. If the blob does not fit into the spool (the agent's disk cache), Open or
	// the blob's Wait returns a *TooLargeError. A source that needs the link first calls acquire to get a
	// permit, and fails with the error of acquire.
	Open(ctx context.Context, req transfer.Request, acquire func() error) (Blob, error)
}

// Manifest is a manifest that a Source has returned.
type Manifest struct {
	registry.Manifest
	Fetched bool // true if it came from another site
}

// Blob is a blob that may still be arriving. Its methods are safe for concurrent use.
type Blob interface {
	// Wait waits until bytes are available at the offset, and returns their number.
	Wait(ctx context.Context, off int64) (int64, error)
	// ReadAt reads bytes that Wait has reported.
	io.ReaderAt
	// Close ends the read. It returns how many bytes each site has sent, and how many a delta has saved.
	// result is the error of the upload to the registry, or nil. It lets the source drop a copy that is
	// damaged or no longer needed.
	Close(ctx context.Context, result error) (sent map[string]int64, saved int64)
}

// Spooled is a Blob that arrives as a whole file in the spool, from where the embedded registry can take it.
type Spooled interface {
	Blob
	// Sync waits until the blob is complete, verified and on the disk.
	Sync(ctx context.Context) error
}

// Window is a Blob of which only a part is available at a time.
type Window interface {
	Blob
	// Room returns how many bytes may be read before Free must be called.
	Room() int64
	// Free releases the bytes before the offset, which are no longer needed.
	Free(off int64)
}

// TooLargeError means that a blob does not fit into the spool. The blob must be read through Window instead.
type TooLargeError struct {
	Window Window
	Err    error
}

func (e *TooLargeError) Error() string { return e.Err.Error() }
func (e *TooLargeError) Unwrap() error { return e.Err }

// Chain is a Source that asks one source after the other, until one has the content. If none has it, Chain
// returns the error of the last source.
type Chain []Source

// Manifest implements Source.
func (c Chain) Manifest(ctx context.Context, req transfer.Request) (Manifest, error) {
	return firstSuccess(c, func(s Source) (Manifest, error) { return s.Manifest(ctx, req) })
}

// Open implements Source.
func (c Chain) Open(ctx context.Context, req transfer.Request, acquire func() error) (Blob, error) {
	return firstSuccess(c, func(s Source) (Blob, error) { return s.Open(ctx, req, acquire) })
}

// Has implements Source. A layer counts as missing only if every source confirms that without an error.
func (c Chain) Has(ctx context.Context, req transfer.Request) (bool, error) {
	var lastErr error
	for _, s := range c {
		has, err := s.Has(ctx, req)
		if has {
			return true, nil
		}
		lastErr = cmp.Or(err, lastErr)
	}
	return false, lastErr
}

// firstSuccess calls ask for each source until one call succeeds, and returns the result of the last call. For
// an empty chain it returns transfer.ErrNotFound.
func firstSuccess[T any](c Chain, ask func(Source) (T, error)) (found T, err error) {
	err = transfer.ErrNotFound
	for _, s := range c {
		if found, err = ask(s); err == nil {
			break
		}
	}
	return found, err
}
