package sweep

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
)

// unreadError lists what a sweep could not read of a registry that answers. Everything else was read.
type unreadError struct {
	// parts are errors by repository; "" is the list of repositories.
	parts map[string]error
}

// Error returns the first error, and how many there are besides it.
func (e *unreadError) Error() string {
	text := e.Unwrap().Error()
	if len(e.parts) > 1 {
		text += fmt.Sprintf("; %d more failed", len(e.parts)-1)
	}
	return text
}

// Unwrap returns the error of the first part.
func (e *unreadError) Unwrap() error { return e.parts[slices.Min(slices.Collect(maps.Keys(e.parts)))] }

// UnreadOf returns the unreadError in err, or nil.
func UnreadOf(err error) *unreadError {
	var e *unreadError
	errors.As(err, &e)
	return e
}

// IsListingFailure reports whether a sweep with this error could not even list the repositories of the registry.
func IsListingFailure(err error) bool {
	e := UnreadOf(err)
	return err != nil && (e == nil || e.parts[""] != nil)
}

// readAttempts is how often a part that fails is tried before the agent counts as ready without it. One that is
// refused is tried once.
const readAttempts = 3

// allowsReadiness reports whether the rest is all that can be read now, after so many failed sweeps before this
// one.
func (e *unreadError) allowsReadiness(failures int) bool {
	if e == nil {
		return false
	}
	for _, err := range e.parts {
		if errors.Is(err, registry.ErrUnavailable) && failures+1 < readAttempts {
			return false
		}
	}
	return true
}

// maxRetryTime bounds the time that one sweep spends on what an earlier one could not read: each try may take a
// minute.
const maxRetryTime = time.Minute

// errListReadable means that the list of repositories can be read again, so a whole sweep is due.
var errListReadable = errors.New("the list of repositories can be read again")

// noteFailure notes that a part can't be read, and whether the registry does not answer at all.
func (s *Sweeper) noteFailure(ctx context.Context, part string, err error) {
	if errors.Is(err, registry.ErrUnavailable) && s.unavailableErr == nil {
		pctx, cancel := context.WithTimeout(ctx, local.CheckEvery)
		defer cancel()
		if perr := s.Registry.Ping(pctx); errors.Is(perr, registry.ErrUnavailable) {
			s.unavailableErr = err
		}
	}
	if !s.Config.Headquarters() && part != registry.MarkerRepository {
		// Below headquarters a sweep only looks for blobs to mount. Each ref reports its own failure.
		s.skipped = true
		s.Logger.Debug("a sweep could not read everything", "repository", part, "error", err)
		return
	}
	s.unread[part] = err
}

// unreadErr returns what could not be read as an error.
func (s *Sweeper) unreadErr() error {
	if len(s.unread) == 0 {
		return nil
	}
	return &unreadError{maps.Clone(s.unread)}
}

// retryUnread reads what the last sweep could not read, and nothing else. It returns errListReadable if a whole
// sweep is needed instead.
func (s *Sweeper) retryUnread(ctx context.Context) error {
	number := s.number
	share := s.share
	deadline := time.Now().Add(maxRetryTime)
	s.Begin(false)
	s.number = number
	s.share.begin(true)
	defer func() { s.share = share }()
	for part, lastErr := range s.unreadBefore {
		if time.Now().After(deadline) {
			s.unread[part] = lastErr
			continue
		}
		switch part {
		case "":
			_, err := s.listRepositories(ctx)
			if err == nil {
				return errListReadable
			}
			s.noteFailure(ctx, part, err)
		case registry.MarkerRepository:
			if _, err := s.CheckMarker(ctx); err != nil {
				s.noteFailure(ctx, part, fmt.Errorf("checking the marker: %w", err))
			}
		default:
			s.retryRepository(ctx, part)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if s.unavailableErr != nil {
			return s.unavailableErr
		}
	}
	s.queueMissing()
	s.requests = s.pace.Asked
	return s.unreadErr()
}

// retryRepository sweeps a repository that could not be read before, and may have no baseline yet.
func (s *Sweeper) retryRepository(ctx context.Context, repo string) {
	if e, ok := s.Baseline.BaselineOf(repo); ok && e.Pending {
		s.listBaselines(ctx, []string{repo})
	}
	s.sweepRepository(ctx, repo)
}
