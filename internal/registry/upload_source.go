package registry

import (
	"errors"
	"io"

	"github.com/fanout-io/fanout/internal/wait"
)

// sourceReader reads a BlobSource for one request. It records the source's errors, so that they can be
// distinguished from errors of the connection. It can also be stopped. That is needed because the HTTP
// transport may continue to read for a moment after the response, when the caller may already have closed the
// source.
type sourceReader struct {
	src BlobSource

	// mu guards the fields below. It is held during a read, which may wait for the source.
	mu      wait.Lock
	started bool
	stopped bool
	err     error
}

// errStopped is the error of a read from a stopped sourceReader.
var errStopped = errors.New("the request has ended")

func (s *sourceReader) ReadAt(p []byte, off int64) (int, error) {
	s.mu.Hold()
	defer s.mu.Unlock()
	if s.stopped {
		return 0, errStopped
	}

	s.started = true
	n, err := s.src.ReadAt(p, off)
	// A complete read is a success, even with io.EOF. A short read is always an error.
	if n == len(p) {
		err = nil
	} else if err == nil {
		err = io.ErrUnexpectedEOF
	}
	if err != nil {
		s.err = err
	}
	return n, err
}

// stop waits for a running read, and makes all later reads fail. It returns the source's last error, if any.
func (s *sourceReader) stop() error {
	s.mu.Hold()
	defer s.mu.Unlock()
	s.stopped = true
	return s.err
}
