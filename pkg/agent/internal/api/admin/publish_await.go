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
	// finalErr is the error that the caller gets when the wait has ended. It is nil if the member is only
	// suspected of restarting. The last attempt never reports such a suspicion, and continues without the member.
	finalErr error
}

func (e *silentMemberError) Error() string { return e.site + " does not answer, and may have the push" }

// retryWhileMemberSilent repeats attempt as long as it returns a silentMemberError. When the time for waiting is
// up, it makes a last attempt with mayWait false.
func (s *PublishHandlers) retryWhileMemberSilent(
	ctx context.Context, ref catalog.Ref, attempt func(mayWait bool) error,
) error {
	began := time.Now()
	limit := silentMemberWaitLimit(ctx)
	for first := true; ; first = false {
		mayWait := time.Since(began) < limit
		err := attempt(mayWait)
		silentErr, isSilent := errors.AsType[*silentMemberError](err)
		if !isSilent {
			return err
		}

		if !mayWait || s.isWaitHopeless(silentErr) {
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

// silentMemberWaitLimit returns how long a publish may wait for a silent member. The wait ends a few polls before
// the caller's deadline, to leave time for the last attempt.
func silentMemberWaitLimit(ctx context.Context) time.Duration {
	deadline, hasDeadline := ctx.Deadline()
	if !hasDeadline {
		return restartTimeout
	}
	return min(restartTimeout, time.Until(deadline)-3*restartPollInterval)
}

// isWaitHopeless reports whether a member has been silent for so long that the publish should fail at once.
func (s *PublishHandlers) isWaitHopeless(e *silentMemberError) bool {
	if e.finalErr == nil {
		return false // The member may be restarting, and there is no error to fail with.
	}
	return s.Env.Since(s.Remote.DownSinceOrNow(e.site)) > maxAwaitedSilence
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
