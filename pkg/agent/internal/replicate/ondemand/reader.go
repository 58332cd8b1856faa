package ondemand

import (
	"context"
	"io"
	"time"

	"github.com/fanout-io/fanout/internal/wait"
)

// firstByteTime is how long a client waits for the headers, so that it learns the reason if the fetch fails at once.
// A delta or a busy link may take longer.
const firstByteTime = 8 * time.Second

// reader reads a blob for one client. It returns the last byte only when the blob is verified.
type reader struct {
	size, offset int64
	open         func(offset int64) (io.ReadCloser, error)
	verify       func() error
	release      func()

	stream io.ReadCloser // at offset; nil: it is not open
}

// open returns a reader that ends with ctx, or when its image is no longer permitted.
func (s *Site) open(ctx context.Context, c content) (*reader, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	stopChecks := wait.Repeat(ctx, checkEvery, func() {
		if err := s.stillPermits(c); err != nil {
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
	if s.inRegistry(ctx, req.Repository, req.Digest, req.Size) {
		r.open = func(offset int64) (io.ReadCloser, error) {
			return s.Content.OpenBlob(ctx, req.Repository, req.Digest, offset, -1)
		}
		r.verify = ctx.Err
		return r, nil
	}

	f, err := s.join(c)
	if err != nil {
		r.release()
		return nil, err
	}
	unlink := context.AfterFunc(f.ctx, func() { cancel(context.Cause(f.ctx)) })
	context.AfterFunc(ctx, func() {
		unlink()
		s.leave(f)
	})
	select {
	case <-ctx.Done():
		r.release()
		return nil, context.Cause(ctx)
	case <-f.begun:
	case <-time.After(firstByteTime):
	}
	r.open = func(offset int64) (io.ReadCloser, error) { return f.stream(ctx, offset) }
	r.verify = func() error { return f.flight.Wait(ctx) }
	return r, nil
}

// stream follows the blob from an offset. The stream is closed when ctx ends, even if its client has stopped reading.
func (f *fetch) stream(ctx context.Context, offset int64) (io.ReadCloser, error) {
	select {
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-f.begun:
	}
	stream, err := f.flight.Stream(ctx, offset)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { _ = stream.Close() })
	return io.NopCloser(stream), nil
}

func (r *reader) Read(p []byte) (n int, err error) {
	left := r.size - r.offset
	if left <= 0 {
		return 0, io.EOF
	}
	if r.stream == nil {
		if r.stream, err = r.open(r.offset); err != nil {
			return 0, err
		}
	}
	if left > 1 {
		p = p[:min(int64(len(p)), left-1)]
	} else if err := r.verify(); err != nil {
		return 0, err
	}
	// If earlier bytes were wrong, this stream fails, even though a second attempt has made the blob complete.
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
		_ = r.stream.Close() // it was only read
		r.stream = nil
	}
}
