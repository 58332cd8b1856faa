package transfer

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"

	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/pkg/store"
)

// origin is the place from which a blob's bytes are served.
type origin struct {
	name string // identifies the kind of origin in the metric of the sent bytes
	// read waits until there is at least one byte at the offset off, and reads up to len(p) bytes into p.
	read  func(ctx context.Context, p []byte, off int64) (int, error)
	close func()
}

// findOrigin returns the place from which to serve a request, whose range ends at end. It tries in this order:
// the complete blob in the spool, a flight (a running fetch of the blob), this site's registry, and other sites.
//
// The flight comes before the registry, because a flight exists only if the registry lacks the blob. Otherwise
// the registry would be asked in vain for every range of every child.
func (s *Server) findOrigin(
	ctx context.Context, req *transferv1.FetchRequest, end int64, out *sender,
) (*origin, error) {
	// Suspect means that the caller has got corrupt content for this digest from this site.
	if req.GetSuspect() {
		if err := s.awaitVerification(ctx, req, out); err != nil {
			return nil, err
		}
	}

	if found, err := s.fromSpool(req); found != nil || err != nil {
		return found, err
	}

	handle, arrivesLater := s.flightToFollow(req)
	if handle != nil {
		return s.fromFlight(ctx, handle, req)
	}

	found, registryErr := s.fromLocal(ctx, req, end)
	if registryErr == nil {
		return found, nil
	}
	// A larger blob shows that the requested size is wrong. A smaller one does not, because the registry may
	// have lost the end of the blob.
	if isLargerThanRequested(registryErr) {
		return nil, registryErr
	}

	refusal := s.explainRefusal(req, registryErr, arrivesLater)
	return s.fromOtherSites(ctx, req, end, out, refusal)
}

// flightToFollow returns a handle on the flight of the requested blob, if the caller may follow that flight. To
// follow means to get the blob while it is still arriving. Otherwise the handle is nil, and arrivesLater reports
// whether a flight is bringing the blob here all the same.
func (s *Server) flightToFollow(req *transferv1.FetchRequest) (_ *Flight, arrivesLater bool) {
	handle, ok := s.lookupFlight(req.GetDigest())
	if !ok {
		return nil, false
	}
	if handle.flight.isPassage {
		// A passage is a flight that does not store its blob. Only the upload to the registry can read from it.
		handle.Release()
		return nil, false
	}
	if handle.flight.size == req.GetSize() && s.mayFollow(req.GetCaller(), handle) {
		return handle, false
	}

	handle.Release()
	return nil, !s.isSearchAtHeadquarters(handle.flight)
}

// isLargerThanRequested reports whether err says that a blob has more bytes than the request states.
func isLargerThanRequested(err error) bool {
	var sizeErr *sizeError
	return errors.As(err, &sizeErr) && sizeErr.actual > sizeErr.requested
}

// explainRefusal returns the error that says why this site can't serve a request itself. registryErr is the
// error of fromLocal, which is logged if the registry has failed.
func (s *Server) explainRefusal(req *transferv1.FetchRequest, registryErr error, arrivesLater bool) error {
	var sizeErr *sizeError
	switch {
	case errors.As(registryErr, &sizeErr):
		return registryErr
	case !errors.Is(registryErr, ErrNotFound):
		s.log.Warn("reading from the own registry", "digest", req.GetDigest(), "error", registryErr)
		return fmt.Errorf("%w: own registry: %w", ErrUnavailable, registryErr)
	case arrivesLater:
		return fmt.Errorf("%w: %s is still arriving here, and %s cannot wait for it", ErrUnavailable,
			req.GetDigest(), req.GetCaller().GetGroup())
	default:
		return fmt.Errorf("%w: %s", ErrNotFound, req.GetDigest())
	}
}

// fromOtherSites returns an origin that gets the blob from another site. refusal says why this site can't serve
// the blob itself, and is the error to return if other sites do not help.
func (s *Server) fromOtherSites(
	ctx context.Context, req *transferv1.FetchRequest, end int64, out *sender, refusal error,
) (*origin, error) {
	// A caller above this group has lost the blob. It may get it from a near site: one in this group or below.
	if s.isAbove(req.GetCaller()) && s.cfg.Near != nil {
		if found, err := s.fromNear(ctx, req, end); !errors.Is(err, ErrNotFound) {
			return found, err
		}
	}

	// With ReadThrough, the caller asks this site to fetch the blob from its own sources.
	if !req.GetReadThrough() || s.cfg.ReadThrough == nil {
		return nil, refusal
	}
	found, err := s.readThrough(ctx, req, out)
	// If the sources lack the blob too, return the more specific error from this site.
	if errors.Is(err, ErrNotFound) && !errors.Is(refusal, ErrNotFound) {
		return nil, refusal
	}
	return found, err
}

// isSearchAtHeadquarters reports whether the flight has received nothing and this site is at headquarters. Such
// a flight is no promise that the blob will arrive: all members there may be searching for a lost blob. So the
// caller must get ErrNotFound, to learn that this member lacks the blob, too.
func (s *Server) isSearchAtHeadquarters(fl *flight) bool {
	return fl.arrivedBytes.Load() == 0 && s.isAtHeadquarters()
}

// fromSpool returns an origin that reads the blob from the spool. It returns nil and no error if the spool
// does not have the complete blob.
func (s *Server) fromSpool(req *transferv1.FetchRequest) (*origin, error) {
	st, err := s.cfg.Spool.Stat(req.GetDigest())
	if err != nil || !st.Committed {
		return nil, nil //nolint:nilerr // whatever it is, there are other places to look
	}
	if st.Size != req.GetSize() {
		return nil, &sizeError{digest: req.GetDigest(), actual: st.Size, requested: req.GetSize()}
	}

	r, err := s.cfg.Spool.Open(req.GetDigest())
	if err != nil {
		return nil, nil //nolint:nilerr // evicted meanwhile
	}
	return &origin{
		name: "spool",
		read: func(ctx context.Context, p []byte, off int64) (int, error) {
			return readPresent(r, p, off)
		},
		close: func() { r.Close() },
	}, nil
}

// readPresent reads at least one byte of content that is already there.
func readPresent(r *store.Reader, p []byte, off int64) (int, error) {
	n, err := r.ReadAt(p, off)
	if n > 0 {
		return n, nil
	}
	if err == nil {
		err = io.ErrNoProgress
	}
	return 0, err
}

// damageChecker is an optional interface of Local. It distinguishes a damaged blob from a request with a wrong
// size.
type damageChecker interface {
	// CheckBlob is like StatBlob, but returns ErrNotFound for a damaged blob.
	CheckBlob(ctx context.Context, repository, digest string, size int64) (int64, error)
}

// checkLocalSize returns a *sizeError if the blob in this site's registry has another size than the requested
// one. It returns ErrNotFound if a damageChecker does, because OpenBlob would open a damaged blob. It ignores any
// other failure of the check, since OpenBlob may still succeed.
func (s *Server) checkLocalSize(ctx context.Context, req *transferv1.FetchRequest) error {
	var size int64
	var err error
	if checker, ok := s.cfg.Local.(damageChecker); ok {
		size, err = checker.CheckBlob(ctx, req.GetPurpose().GetRepository(), req.GetDigest(), req.GetSize())
		if errors.Is(err, ErrNotFound) {
			return err
		}
	} else {
		size, err = s.cfg.Local.StatBlob(ctx, req.GetPurpose().GetRepository(), req.GetDigest())
	}

	if err == nil && size != req.GetSize() {
		return &sizeError{digest: req.GetDigest(), actual: size, requested: req.GetSize()}
	}
	return nil
}

// smallReader is an optional interface of Local. It reads a small blob once for all callers. ReadSmall returns
// ErrSize for a blob that is not small, and for content that is not as expected.
type smallReader interface {
	ReadSmall(ctx context.Context, repository, digest string, size int64) ([]byte, error)
}

// fromLocal returns an origin that reads the requested range from this site's registry. A registry has no
// deltas.
func (s *Server) fromLocal(ctx context.Context, req *transferv1.FetchRequest, end int64) (*origin, error) {
	if s.cfg.Local == nil || req.GetDelta() != nil {
		return nil, ErrNotFound
	}

	if small, ok := s.cfg.Local.(smallReader); ok {
		content, err := small.ReadSmall(ctx, req.GetPurpose().GetRepository(), req.GetDigest(), req.GetSize())
		if err == nil {
			read := func(_ context.Context, p []byte, off int64) (int, error) { return copy(p, content[off:]), nil }
			return &origin{name: "registry", read: read, close: func() {}}, nil
		}
		// ErrSize means that the blob is not small, or not as expected. It is then read in the usual way
		// below.
		if !errors.Is(err, ErrSize) {
			return nil, err
		}
	}

	// Check the size only for the first and the last range, so that a blob costs at most two extra requests.
	if req.GetOffset() == 0 || end == req.GetSize() {
		if err := s.checkLocalSize(ctx, req); err != nil {
			return nil, err
		}
	}
	return s.openLocalRange(ctx, req, end)
}

// openLocalRange opens the requested range in this site's registry. It also reads the first byte, because some
// registries fail only then.
func (s *Server) openLocalRange(ctx context.Context, req *transferv1.FetchRequest, end int64) (*origin, error) {
	blob, err := s.cfg.Local.OpenBlob(ctx, req.GetPurpose().GetRepository(), req.GetDigest(), req.GetOffset(),
		end-req.GetOffset())
	if err != nil {
		return nil, err
	}
	buffered := bufio.NewReaderSize(blob, 4<<10)
	if _, err := buffered.Peek(1); err != nil {
		blob.Close()
		return nil, fmt.Errorf("first byte: %w", unexpectedEOF(err))
	}

	return &origin{
		name: "registry",
		read: func(_ context.Context, p []byte, _ int64) (int, error) {
			n, err := io.ReadFull(buffered, p)
			if err != nil {
				return 0, fmt.Errorf("own registry: %w", unexpectedEOF(err))
			}
			return n, nil
		},
		close: func() { blob.Close() },
	}, nil
}

// unexpectedEOF converts io.EOF to io.ErrUnexpectedEOF, and returns any other error unchanged.
func unexpectedEOF(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}
