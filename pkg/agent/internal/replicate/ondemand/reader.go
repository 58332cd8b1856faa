package ondemand

import (
	"context"
	"io"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// firstByteTimeout is the longest time for which the response headers are held back while a fetch starts. If
// the fetch fails within this time, the client gets the reason. With a delta or a busy link the start may take
// longer, and the headers are then sent anyway.
const firstByteTimeout = 8 * time.Second

// reader reads a blob for one client, possibly while the blob is still arriving. It returns the last byte only
// after the blob has been verified, so a client never gets a complete blob with wrong bytes.
type reader struct {
	size   int64
	offset int64 // the position of the next Read

	// open opens the blob at an offset.
	open func(offset int64) (io.ReadCloser, error)
	// verify waits until the whole blob is known to be correct.
	verify func() error
	// release frees the resources of the reader.
	release func()

	// stream is the open blob, positioned at offset. It is nil before the first Read, and after a Seek.
	stream io.ReadCloser
}

// openReader returns a reader for a blob. The reader fails when ctx ends, or when the image may no longer be
// served.
func (s *Site) openReader(ctx context.Context, c content) (*reader, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	stopChecks := wait.Repeat(ctx, checkInterval, func() {
		if err := s.checkStillPermitted(c); err != nil {
			cancel(err)
		}
	})
	release := func() {
		cancel(nil)
		stopChecks()
	}

	// The registry may have the blob as a layer of an image that the group keeps.
	req := c.request
	if s.isInRegistry(ctx, req.Repository, req.Digest, req.Size) {
		return s.registryReader(ctx, req, release), nil
	}

	// Otherwise a fetch brings the blob into the spool, the agent's disk cache.
	f, err := s.joinFetch(c)
	if err != nil {
		release()
		return nil, err
	}
	s.tieToFetch(ctx, cancel, f)

	// Wait a while for the fetch to start, so that an early failure reaches the client with its reason.
	select {
	case <-ctx.Done():
		release()
		return nil, context.Cause(ctx)
	case <-f.started:
	case <-time.After(firstByteTimeout):
	}

	return &reader{
		size:    req.Size,
		open:    func(offset int64) (io.ReadCloser, error) { return f.stream(ctx, offset) },
		verify:  func() error { return f.flight.Wait(ctx) },
		release: release,
	}, nil
}

// registryReader returns a reader for a blob that the registry has.
func (s *Site) registryReader(ctx context.Context, req transfer.Request, release func()) *reader {
	const toEnd = -1
	return &reader{
		size: req.Size,
		open: func(offset int64) (io.ReadCloser, error) {
			return s.Content.OpenBlob(ctx, req.Repository, req.Digest, offset, toEnd)
		},
		// A blob in the registry is not verified again, so only the end of ctx can withhold its last byte.
		verify:  ctx.Err,
		release: release,
	}
}

// tieToFetch ties a reader to the fetch that it has joined. When the fetch ends, the reader is canceled with the
// same cause. When the reader ends, it leaves the fetch.
func (s *Site) tieToFetch(readerCtx context.Context, cancelReader context.CancelCauseFunc, f *fetch) {
	stopWatchingFetch := context.AfterFunc(f.ctx, func() { cancelReader(context.Cause(f.ctx)) })
	context.AfterFunc(readerCtx, func() {
		stopWatchingFetch()
		s.leaveFetch(f)
	})
}

// stream opens the blob of a fetch at an offset, and follows it while it arrives. The stream is closed when
// ctx ends, even if its client has stopped reading.
func (f *fetch) stream(ctx context.Context, offset int64) (io.ReadCloser, error) {
	select {
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-f.started:
	}

	stream, err := f.flight.Stream(ctx, offset)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = stream.Close() })
	return io.NopCloser(stream), nil
}

func (r *reader) Read(p []byte) (n int, err error) {
	remaining := r.size - r.offset
	if remaining <= 0 {
		return 0, io.EOF
	}

	if r.stream == nil {
		if r.stream, err = r.open(r.offset); err != nil {
			return 0, err
		}
	}

	// The last byte is held back until the blob has been verified.
	if remaining > 1 {
		p = p[:min(int64(len(p)), remaining-1)]
	} else if err := r.verify(); err != nil {
		return 0, err
	}

	// verify may have succeeded on a second transfer of the blob. If this stream has delivered wrong bytes from
	// the first one, its Read still fails.
	n, err = r.stream.Read(p)
	r.offset += int64(n)
	return n, err
}

func (r *reader) Seek(offset int64, whence int) (int64, error) {
	switch whence {
	case io.SeekCurrent:
		offset += r.offset
	case io.SeekEnd:
		offset += r.size
	}
	r.closeStream()
	r.offset = offset
	return offset, nil
}

func (r *reader) Close() error {
	r.closeStream()
	r.release()
	return nil
}

func (r *reader) closeStream() {
	if r.stream != nil {
		_ = r.stream.Close() // The error does not matter, since the stream was only read.
		r.stream = nil
	}
}
