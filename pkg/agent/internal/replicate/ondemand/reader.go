package ondemand

import (
	"context"
	"io"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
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

	req := c.request
	r := &reader{
		size: req.Size,
		release: func() {
			cancel(nil)
			stopChecks()
		},
	}

	// The registry may have the blob as a layer of an image that the group keeps.
	if s.isInRegistry(ctx, req.Repository, req.Digest, req.Size) {
		r.open = func(offset int64) (io.ReadCloser, error) {
			const toEnd = -1
			return s.Content.OpenBlob(ctx, req.Repository, req.Digest, offset, toEnd)
		}
		// A blob in the registry is not verified again, so only the end of ctx can withhold its last byte.
		r.verify = ctx.Err
		return r, nil
	}

	f, err := s.joinFetch(c)
	if err != nil {
		r.release()
		return nil, err
	}

	// Tie the reader to the fetch. When the fetch ends, the reader is canceled. When the reader ends, it
	// leaves the fetch.
	stopForwarding := context.AfterFunc(f.ctx, func() { cancel(context.Cause(f.ctx)) })
	context.AfterFunc(ctx, func() {
		stopForwarding()
		s.leaveFetch(f)
	})

	// Wait a while for the fetch to start, so that an early failure reaches the client with its reason.
	select {
	case <-ctx.Done():
		r.release()
		return nil, context.Cause(ctx)
	case <-f.started:
	case <-time.After(firstByteTimeout):
	}

	r.open = func(offset int64) (io.ReadCloser, error) { return f.stream(ctx, offset) }
	r.verify = func() error { return f.flight.Wait(ctx) }
	return r, nil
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

	// If the stream has already delivered wrong bytes, this Read fails. It does so even if a second attempt
	// has completed the blob since.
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
