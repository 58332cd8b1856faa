package transfer

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/fanout-io/fanout/pkg/store"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// A caller can get a blob while this site is still receiving it: the caller follows this site's flight. For example, a
// blob flows from hq through hq/gd to hq/gd/sz without waiting to be complete at hq/gd.
//
// Two members of one group could follow each other forever. So a member may follow only a flight that does not depend
// on another member (Flight.memberMayFollow), and that is checked again every memberTimeout.

// fromFlight returns an origin (a place from which a request is served) that follows a flight. It takes over
// the handle, also if it returns an error.
func (s *Server) fromFlight(ctx context.Context, handle *Flight, req *transferv1.FetchRequest) (*origin, error) {
	if handle.flight.size != req.GetSize() {
		handle.Release()
		return nil, &sizeError{digest: req.GetDigest(), actual: handle.flight.size, requested: req.GetSize()}
	}

	handle.flight.addRemoteWaiter(ctx)
	isMember := s.cfg.Fellow(req.GetCaller())
	f := &follower{handle: handle, isMember: isMember}
	return &origin{name: "flight", read: f.read, close: f.close}, nil
}

// linger is how long a flight continues after its last follower has left. On a slow link the follower's next
// request may wait long for its turn.
const linger = 50 * time.Second

// follower reads the content of a flight while it arrives.
type follower struct {
	handle   *Flight
	reader   *store.Reader // is nil until the first wait has opened it
	isMember bool          // the caller is a member of this site's group
}

// close releases the flight: at once if it has ended, and otherwise after linger.
func (f *follower) close() {
	if f.reader != nil {
		f.reader.Close()
	}

	select {
	case <-f.handle.Done():
		f.handle.Release()
	default:
		// The caller requests a blob range by range, and between two ranges the flight may have no other
		// holder.
		time.AfterFunc(linger, f.handle.Release)
	}
}

// read implements origin.read.
func (f *follower) read(ctx context.Context, p []byte, off int64) (int, error) {
	ctx, cancel := f.handle.flight.untilFailure(ctx)
	defer cancel()
	for {
		n, err := f.wait(ctx, off)
		switch {
		case err == nil:
			return readPresent(f.reader, p[:min(n, int64(len(p)))], off)
		case errors.Is(err, store.ErrDigestMismatch), errors.Is(err, ErrCorrupt):
			// The content sent so far is or may be corrupt.
			return 0, fmt.Errorf("%w: %w", ErrCorrupt, err)
		case errors.Is(err, errMemberTimeout) && f.handle.memberMayFollow():
			continue
		case errors.Is(err, errMemberTimeout):
			return 0, fmt.Errorf("%w: this site is waiting for another member of its group itself",
				ErrUnavailable)
		}
		return 0, err
	}
}

// errMemberTimeout interrupts a wait on behalf of another member of the group, so that the members do not wait
// for each other forever.
var errMemberTimeout = errors.New("waited too long for a member of the group")

// wait blocks until there is content at off, and returns the number of available bytes. For a member of the
// group it returns errMemberTimeout from time to time, so that read can check that the members do not wait for
// each other.
func (f *follower) wait(ctx context.Context, off int64) (int64, error) {
	if f.isMember {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeoutCause(ctx, memberTimeout, errMemberTimeout)
		defer cancel()
	}

	if f.reader == nil {
		select {
		case <-f.handle.flight.started:
		case <-f.handle.flight.done:
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		}
		r, err := f.handle.flight.reader()
		if err != nil {
			return 0, err
		}
		f.reader = r
	}

	n, err := f.reader.Wait(ctx, off)
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	if err == nil && n == 0 {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

// readThrough makes this site fetch a blob that it lacks, and returns an origin that follows the flight. If
// the spool cannot hold the blob, it relays the range instead: it forwards the bytes without storing them. It
// returns ErrNotFound unless the caller is a member of this group or of a group below it.
func (s *Server) readThrough(ctx context.Context, req *transferv1.FetchRequest, out *sender) (*origin, error) {
	// A relay outlives this call, so it can't use the contexts that are derived below.
	requestCtx := ctx
	isMember := s.cfg.Fellow(req.GetCaller())
	if !isMember && !s.isBelow(req.GetCaller()) {
		return nil, fmt.Errorf("%w: %s, and this site does not fetch it for %s", ErrNotFound, req.GetDigest(),
			req.GetCaller().GetGroup())
	}

	if isMember {
		var stop func()
		ctx, stop = s.whileMemberMayFollow(ctx, req.GetDigest())
		defer stop()
	}
	ctx, stop := s.untilFlightAwaitsSource(ctx, req.GetDigest())
	defer stop()

	handle, err := s.cfg.ReadThrough(ctx, req)
	if SpoolTooSmall(err) && s.cfg.PassOn != nil && req.GetDelta() == nil {
		return s.passOn(requestCtx, req, out)
	}

	if err != nil {
		// If one of the two derived contexts has ended the wait, report its reason instead of err.
		if errors.Is(context.Cause(ctx), ErrLater) {
			return nil, context.Cause(ctx)
		}
		if errors.Is(context.Cause(ctx), errMemberTimeout) {
			err = fmt.Errorf("%w: nothing arrived for %s", ErrUnavailable, memberTimeout)
		}
		return nil, err
	}

	if isMember && !handle.memberMayFollow() {
		handle.Release()
		return nil, fmt.Errorf("%w: %s comes from a member of the group here too", ErrUnavailable,
			req.GetDigest())
	}
	return s.fromFlight(ctx, handle, req)
}

// untilFlightAwaitsSource derives a context that ends with ErrLater when this site's flight of the digest
// waits for a source that has answered ErrLater. In this way, readThrough passes the source's answer on to its
// own caller.
func (s *Server) untilFlightAwaitsSource(ctx context.Context, digest string) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		ticker := time.NewTicker(laterPause / 2)
		defer ticker.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
			}
			if handle, ok := s.lookupFlight(digest); ok {
				later := handle.flight.awaitsSource.Load()
				handle.Release()
				if later {
					cancel(fmt.Errorf("%w: another site above is still getting %s", ErrLater, digest))
					return
				}
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}

// whileMemberMayFollow derives a context for the request of a member. Every memberTimeout, it checks that the
// digest has a flight and that members may follow this flight. If not, the context ends with errMemberTimeout.
// So a member can wait for as long as a queue or a limit takes, but members cannot wait for each other.
func (s *Server) whileMemberMayFollow(ctx context.Context, digest string) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		ticker := time.NewTicker(memberTimeout)
		defer ticker.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
			}

			handle, ok := s.lookupFlight(digest)
			mayFollow := ok && handle.memberMayFollow()
			if ok {
				handle.Release()
			}
			if !mayFollow {
				cancel(errMemberTimeout)
				return
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}
