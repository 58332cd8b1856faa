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

// unreadError is the error of a sweep that could not read some parts of a registry that answers. Everything
// else was read. A part is one of these:
//
//   - a repository;
//   - the list of repositories;
//   - the repository of the marker, a small image by which the agent detects a wipe or a restore.
//
// Until the next sweep is due, retryUnread tries only these parts again. Meanwhile they are in
// Sweeper.unreadBefore, and new failures go to Sweeper.unread.
type unreadError struct {
	// parts contains the errors by repository, or under the key repositoryList.
	parts map[string]error
}

// repositoryList is the name of the part that is the list of repositories. No repository has this name.
const repositoryList = ""

// Error returns the text of the first error, and how many others there are.
func (e *unreadError) Error() string {
	text := e.Unwrap().Error()
	if len(e.parts) > 1 {
		text += fmt.Sprintf("; %d more failed", len(e.parts)-1)
	}
	return text
}

// Unwrap returns the error of the part whose name sorts first.
func (e *unreadError) Unwrap() error {
	names := slices.Collect(maps.Keys(e.parts))
	return e.parts[slices.Min(names)]
}

// UnreadOf returns the unreadError that err wraps, or nil if there is none.
func UnreadOf(err error) *unreadError {
	var e *unreadError
	errors.As(err, &e)
	return e
}

// IsListingFailure reports whether the error of a sweep means that it could not even list the repositories of
// the registry.
func IsListingFailure(err error) bool {
	if err == nil {
		return false
	}
	unread := UnreadOf(err)
	return unread == nil || unread.parts[repositoryList] != nil
}

// readAttempts is how often a temporarily unavailable part is tried before the agent counts as ready without
// it. After any other error, one attempt is enough for readiness.
const readAttempts = 3

// allowsReadiness reports whether the agent may count as ready although these parts were not read, because
// each was refused or has used up its attempts. failures is the number of sweeps that have failed before this
// one. It returns false if e is nil.
func (e *unreadError) allowsReadiness(failures int) bool {
	if e == nil {
		return false
	}
	if attempts := failures + 1; attempts >= readAttempts {
		return true
	}
	for _, err := range e.parts {
		if errors.Is(err, registry.ErrUnavailable) {
			return false
		}
	}
	return true
}

// maxRetryTime limits the time that one sweep spends on the parts that an earlier sweep could not read. A
// single attempt may take a minute.
const maxRetryTime = time.Minute

// errListReadable means that the list of repositories can be read again, so a complete sweep is due.
var errListReadable = errors.New("the list of repositories can be read again")

// noteFailure records that a part of the registry can't be read. The part is a repository, or repositoryList.
// If the registry does not even answer a ping, it also sets s.unavailableErr.
func (s *Sweeper) noteFailure(ctx context.Context, part string, err error) {
	if errors.Is(err, registry.ErrUnavailable) && s.unavailableErr == nil {
		pingCtx, cancel := context.WithTimeout(ctx, local.CheckEvery)
		defer cancel()
		if pingErr := s.Registry.Ping(pingCtx); errors.Is(pingErr, registry.ErrUnavailable) {
			s.unavailableErr = err
		}
	}

	if s.Config.Headquarters() || part == registry.MarkerRepository {
		s.unread[part] = err
		return
	}

	// Below headquarters, the other parts do not fail the sweep. Each ref of the catalog reports its own failure,
	// and repositories without records are read only to find blobs that deliveries can reuse.
	s.skipped = true
	s.Logger.Debug("a sweep could not read everything", "repository", part, "error", err)
}

// unreadErr returns an unreadError for the parts that this sweep could not read, or nil if there are none.
func (s *Sweeper) unreadErr() error {
	if len(s.unread) == 0 {
		return nil
	}
	return &unreadError{maps.Clone(s.unread)}
}

// retryUnread reads only the parts that the last sweep could not read. It returns errListReadable if a
// complete sweep is needed instead.
func (s *Sweeper) retryUnread(ctx context.Context) error {
	deadline := time.Now().Add(maxRetryTime)

	// Begin moves the errors from s.unread to s.unreadBefore. It also counts a sweep, which a retry is not.
	savedNumber := s.number
	s.Begin(false /* urgent */)
	s.number = savedNumber

	// s.share selects the tags whose turn it is. A retry requests all tags of its repositories, and must not
	// change the turns of the sweeps.
	savedShare := s.share
	s.share.begin(true /* includesAll */)
	defer func() { s.share = savedShare }()

	for part, lastErr := range s.unreadBefore {
		if time.Now().After(deadline) {
			s.unread[part] = lastErr // There is no time left, so the part keeps its error.
			continue
		}

		switch part {
		case repositoryList:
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
	s.requests = s.pace.Requests
	return s.unreadErr()
}

// retryRepository sweeps a repository that could not be read before. It first lists the baseline (the tags
// from before the agent was installed), if that is still pending.
func (s *Sweeper) retryRepository(ctx context.Context, repo string) {
	if baseline, ok := s.Baseline.BaselineOf(repo); ok && baseline.Pending {
		s.listBaselines(ctx, []string{repo})
	}
	s.sweepRepository(ctx, repo)
}
