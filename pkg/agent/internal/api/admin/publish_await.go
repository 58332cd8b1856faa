package admin

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A registry accepts pushes while its agent restarts. So a publish waits for a silent member (one that does
// not answer), before it reports that no registry has the push.

const (
	// restartTimeout limits the wait for a member that may be restarting.
	restartTimeout = 30 * time.Second
	// restartPollInterval is the pause between two attempts during that wait.
	restartPollInterval = time.Second
	// maxAwaitedSilence is how long a member may have been silent for a publish to still wait for it.
	maxAwaitedSilence = 5 * time.Minute
)

// silentMemberError means that a push may be in the registry of a member that does not answer.
type silentMemberError struct {
	site string
	// finalErr is the error that the caller gets when the wait has ended. It is nil only if findPush waits for
	// a restarting member, which it never does in the last attempt.
	finalErr error
}

func (e *silentMemberError) Error() string { return e.site + " does not answer, and may have the push" }

// retryWhileMemberSilent repeats attempt as long as it returns a silentMemberError, for at most
// restartTimeout. When the time is up, it makes a last attempt with mayWait false, which starts early enough
// to end before the caller's deadline. It gives up at once if the member has been silent for longer than
// maxAwaitedSilence.
func (s *PublishHandlers) retryWhileMemberSilent(
	ctx context.Context, ref catalog.Ref, attempt func(mayWait bool) error,
) error {
	began := time.Now()
	limit := restartTimeout
	if deadline, ok := ctx.Deadline(); ok {
		// Stop waiting a few polls before the caller's deadline, to leave time for the last attempt.
		limit = min(limit, time.Until(deadline)-3*restartPollInterval)
	}

	for first := true; ; first = false {
		mayWait := time.Since(began) < limit
		err := attempt(mayWait)
		silentErr, isSilent := errors.AsType[*silentMemberError](err)
		if !isSilent {
			return err
		}

		isGone := silentErr.finalErr != nil && s.Env.Since(s.Remote.DownSinceOrNow(silentErr.site)) > maxAwaitedSilence
		if !mayWait || isGone {
			return silentErr.finalErr
		}

		// Log the wait, but send no message about it. The caller would take a first message to mean that the
		// image is published.
		if first {
			s.Logger.Info("a publish waits for a member that may have its push",
				"ref", ref.String(), "member", silentErr.site)
		}
		if !wait.Sleep(ctx, restartPollInterval) {
			return ctx.Err()
		}
	}
}

// pushNotFoundError returns the error for a push that no reachable registry has, while silentSite can't be
// asked. hasTag is true if the tag is published with another image.
func pushNotFoundError(ref catalog.Ref, silentSite string, hasTag bool) error {
	code := codes.NotFound
	subject := ref.String()
	if hasTag {
		code = codes.FailedPrecondition
		subject = "this push of " + subject
	}
	return status.Errorf(code, "no registry of headquarters that answers has %s, and %s can't be asked; push it again, or "+
		"try again when %s is back", subject, silentSite, silentSite)
}
