// Package source says where content can be read from, and in which order.
//
// A delivery reads from one Source, which is a Chain: first Local, which is the cache and the registry of this
// site, then Sites, which are other agents. Neighbors puts those in order: the members of the group, the parent
// group, and last the groups below. To add another kind of source, implement Source and put it into the chain.
//
// Server is the other direction. It lets other sites read what is here.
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
	// Has reports whether the source has a foreign layer. After an error that is not known.
	Has(ctx context.Context, req transfer.Request) (bool, error)
	// Open starts to read a blob. The error, or that of the blob's Wait, may be a *TooLargeError. A source that
	// needs the link first calls acquire, and returns its error.
	Open(ctx context.Context, req transfer.Request, acquire func() error) (Blob, error)
}

// Manifest is a manifest from a source.
type Manifest struct {
	registry.Manifest
	Fetched bool // it was not at this site
}

// Blob is a blob that may still be arriving. Its methods are safe for concurrent use.
type Blob interface {
	// Wait waits until there are bytes at an offset, and returns how many.
	Wait(ctx context.Context, off int64) (int64, error)
	// ReadAt reads bytes that Wait has reported.
	io.ReaderAt
	// Close ends the read, and returns how many bytes each sender gave and how many a delta saved. result is that of
	// the upload, so that the source can drop a copy that is damaged or no longer needed.
	Close(ctx context.Context, result error) (sent map[string]int64, saved int64)
}

// Window is a Blob of which only a part is available at a time.
type Window interface {
	Blob
	// Room returns how many bytes may be read before Free must be called.
	Room() int64
	// Free says that the bytes before an offset are no longer needed.
	Free(off int64)
}

// TooLargeError means that a blob does not fit into the spool, and must be read through a window.
type TooLargeError struct {
	Window Window
	Err    error
}

func (e *TooLargeError) Error() string { return e.Err.Error() }
func (e *TooLargeError) Unwrap() error { return e.Err }

// Chain is a Source that asks one source after the other, until one has the content. If none has, it returns the
// error of the last one.
type Chain []Source

// Manifest implements Source.
func (c Chain) Manifest(ctx context.Context, req transfer.Request) (Manifest, error) {
	return firstSuccess(c, func(s Source) (Manifest, error) { return s.Manifest(ctx, req) })
}

// Open implements Source.
func (c Chain) Open(ctx context.Context, req transfer.Request, acquire func() error) (Blob, error) {
	return firstSuccess(c, func(s Source) (Blob, error) { return s.Open(ctx, req, acquire) })
}

// Has implements Source. A layer is missing only if every source says so.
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

func firstSuccess[T any](c Chain, ask func(Source) (T, error)) (found T, err error) {
	err = transfer.ErrNotFound
	for _, s := range c {
		if found, err = ask(s); err == nil {
			break
		}
	}
	return found, err
}
