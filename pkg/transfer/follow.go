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
		available, err := f.wait(ctx, off)
		switch {
		case err == nil:
			return readPresent(f.reader, p[:min(available, int64(len(p)))], off)
		case errors.Is(err, store.ErrDigestMismatch), errors.Is(err, ErrCorrupt):
			// The content sent so far is or may be corrupt.
			return 0, fmt.Errorf("%w: %w", ErrCorrupt, err)
		case errors.Is(err, errMemberTimeout):
			if !f.handle.memberMayFollow() {
				return 0, fmt.Errorf("%w: this site is waiting for another member of its group itself",
					ErrUnavailable)
			}
			// The members do not wait for each other, so wait again.
		default:
			return 0, err
		}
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
		if err := f.openReader(ctx); err != nil {
			return 0, err
		}
	}

	available, err := f.reader.Wait(ctx, off)
	switch {
	case err != nil && ctx.Err() != nil:
		return 0, context.Cause(ctx)
	case err != nil:
		return 0, err
	case available == 0: // off is the end of the blob
		return 0, io.ErrUnexpectedEOF
	}
	return available, nil
}

// openReader waits until the flight has content or has ended, and then sets f.reader.
func (f *follower) openReader(ctx context.Context) error {
	select {
	case <-f.handle.flight.started:
	case <-f.handle.flight.done:
	case <-ctx.Done():
		return context.Cause(ctx)
	}

	r, err := f.handle.flight.reader()
	if err != nil {
		return err
	}
	f.reader = r
	return nil
}

// readThrough makes this site fetch a blob that it lacks, and returns an origin that follows the flight. If
// the spool cannot hold the blob, it relays the range instead: it forwards the bytes without storing them. It
// returns ErrNotFound unless the caller is a member of this group or of a group below it.
func (s *Server) readThrough(ctx context.Context, req *transferv1.FetchRequest, out *sender) (*origin, error) {
	isMember := s.cfg.Fellow(req.GetCaller())
	if !isMember && !s.isBelow(req.GetCaller()) {
		return nil, fmt.Errorf("%w: %s, and this site does not fetch it for %s", ErrNotFound, req.GetDigest(),
			req.GetCaller().GetGroup())
	}

	waitCtx, stop := s.waitContext(ctx, req.GetDigest(), isMember)
	defer stop()

	handle, err := s.cfg.ReadThrough(waitCtx, req)
	mayRelay := s.cfg.PassOn != nil && req.GetDelta() == nil
	if SpoolTooSmall(err) && mayRelay {
		return s.passOn(ctx, req, out) // the relay outlives this call, so it can't use waitCtx
	}
	if err != nil {
		return nil, readThroughError(waitCtx, err)
	}

	if isMember && !handle.memberMayFollow() {
		handle.Release()
		return nil, fmt.Errorf("%w: %s comes from a member of the group here too", ErrUnavailable,
			req.GetDigest())
	}
	return s.fromFlight(waitCtx, handle, req)
}

// waitContext derives the context in which readThrough waits for its flight to start. The context ends early
// with ErrLater, or for a member also with errMemberTimeout. The caller must call stop.
func (s *Server) waitContext(
	ctx context.Context, digest string, isMember bool,
) (waitCtx context.Context, stop func()) {
	if !isMember {
		return s.untilFlightAwaitsSource(ctx, digest)
	}

	memberCtx, stopMemberCheck := s.whileMemberMayFollow(ctx, digest)
	waitCtx, stopSourceCheck := s.untilFlightAwaitsSource(memberCtx, digest)
	return waitCtx, func() {
		stopSourceCheck()
		stopMemberCheck()
	}
}

// readThroughError returns the reason why waitCtx has ended early, if it has, and otherwise err.
func readThroughError(waitCtx context.Context, err error) error {
	cause := context.Cause(waitCtx)
	switch {
	case errors.Is(cause, ErrLater):
		return cause
	case errors.Is(cause, errMemberTimeout):
		return fmt.Errorf("%w: nothing arrived for %s", ErrUnavailable, memberTimeout)
	}
	return err
}

// untilFlightAwaitsSource derives a context that ends with ErrLater when this site's flight of the digest
// waits for a source that has answered ErrLater. In this way, readThrough passes the source's answer on to its
// own caller.
func (s *Server) untilFlightAwaitsSource(ctx context.Context, digest string) (context.Context, func()) {
	// Such a flight waits for laterPause, so a check in half that time does not miss the wait.
	return withPeriodicCheck(ctx, laterPause/2, func() error {
		handle, ok := s.lookupFlight(digest)
		if !ok {
			return nil
		}
		defer handle.Release()
		if handle.flight.awaitsSource.Load() {
			return fmt.Errorf("%w: another site above is still getting %s", ErrLater, digest)
		}
		return nil
	})
}

// whileMemberMayFollow derives a context for the request of a member. Every memberTimeout, it checks that the
// digest has a flight and that members may follow this flight. If not, the context ends with errMemberTimeout.
// So a member can wait for as long as a queue or a limit takes, but members cannot wait for each other.
func (s *Server) whileMemberMayFollow(ctx context.Context, digest string) (context.Context, func()) {
	return withPeriodicCheck(ctx, memberTimeout, func() error {
		handle, ok := s.lookupFlight(digest)
		if !ok {
			return errMemberTimeout
		}
		defer handle.Release()
		if !handle.memberMayFollow() {
			return errMemberTimeout
		}
		return nil
	})
}

// withPeriodicCheck derives a context that ends with the first error of check, which it calls at every interval.
// The returned function ends the context and the checks.
func withPeriodicCheck(ctx context.Context, interval time.Duration, check func() error) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		ticker := time.NewTicker(interval)
		defer ticker.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-ticker.C:
			}
			if err := check(); err != nil {
				cancel(err)
				return
			}
		}
	}()
	return ctx, func() { cancel(nil) }
}
