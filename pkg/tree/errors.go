package tree

import (
	"context"
	"errors"
	"fmt"
	"io"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

var (
	// ErrNotRoot means that this member is not the leader, or is no longer the leader. The request was not
	// started. It is also the cause with which the context of a leader's term ends.
	ErrNotRoot = errors.New("not the root")
	// ErrNoRoot means that the group has no leader that can be reached now.
	ErrNoRoot = errors.New("the group has no root")
	// ErrUnknownOutcome means that it is not known whether the change was committed. Check the catalog before
	// trying again.
	ErrUnknownOutcome = errors.New("outcome unknown")
	// ErrStopped means that the node is not running.
	ErrStopped = errors.New("node is not running")

	// ErrBroken means that this version can't apply a committed command or a snapshot. The agent then stops,
	// because it must never skip a command.
	ErrBroken = errors.New("committed command cannot be applied")
	// ErrDiverged means that this member's state differs from the state of most members of its group. The
	// member stops, and does not start again with that state.
	ErrDiverged = errors.New("the state of this member differs from that of most others of its group")

	// ErrRefused means that the other side does not accept this agent's identity or its request.
	ErrRefused = errors.New("refused")
	// ErrNotMember means that the site in a request does not belong to the group.
	ErrNotMember = errors.New("not a member")
	// ErrRemoved means that the site was removed from the group.
	ErrRemoved = errors.New("removed")
	// ErrRubbish means that the other side sent an invalid message.
	ErrRubbish = message.ErrInvalid

	// errKilled is for tests. As the cause of Run's context, it makes a node stop abruptly, as in a crash.
	errKilled = errors.New("killed")
)

// refusalErrors has the errors with which the catalog refuses a change, by the name under which they are sent
// in a ChangeResult. Any other error is sent as "refused".
var refusalErrors = map[string]error{
	"stale":            catalog.ErrStale,
	"conflict":         catalog.ErrConflict,
	"unchanged":        catalog.ErrUnchanged,
	"no-epoch":         catalog.ErrNoEpoch,
	"founded":          catalog.ErrFounded,
	"foreign":          catalog.ErrForeign,
	"resync":           catalog.ErrResync,
	"not-headquarters": catalog.ErrNotHeadquarters,
	"held":             catalog.ErrHeld,

	"token":         catalog.ErrToken,
	"under-rollout": catalog.ErrUnderRollout,
	"invalid":       catalog.ErrInvalid,
}

// toResult encodes the result of a change for a response.
func toResult(r catalog.Result) *treev1.ChangeResult {
	if r.Err == nil {
		return &treev1.ChangeResult{Revision: r.Revision, Record: r.Record}
	}
	return &treev1.ChangeResult{Record: r.Record, Refusal: refusalName(r.Err), Message: refusalMessage(r.Err)}
}

// refusalName returns the name under which the error of a change is sent.
func refusalName(err error) string {
	for name, kind := range refusalErrors {
		if errors.Is(err, kind) {
			return name
		}
	}
	return "refused"
}

// refusalMessage returns the text with which the error of a change is sent.
func refusalMessage(err error) string {
	var refusal *catalog.Refusal
	if errors.As(err, &refusal) {
		return refusal.Message
	}
	return err.Error()
}

// fromResult is the reverse of toResult.
func fromResult(r *treev1.ChangeResult) catalog.Result {
	out := catalog.Result{Revision: r.GetRevision(), Record: r.GetRecord()}
	if r.GetRefusal() == "" {
		return out
	}

	kind, known := refusalErrors[r.GetRefusal()]
	if !known {
		kind = ErrRefused
	}
	out.Err = &catalog.Refusal{Kind: kind, Message: r.GetMessage()}
	return out
}

// toStatus encodes an error as a gRPC status. FAILED_PRECONDITION means that nothing was done, because this
// member is not the leader, has no leader, or is not running. No other code has that meaning.
func toStatus(err error) error {
	if err == nil {
		return nil
	}
	if _, ok := status.FromError(err); ok {
		return err
	}

	return status.Error(statusCodeOf(err), wording.Of(err))
}

// statusCodeOf returns the gRPC code for an error that has no status yet.
func statusCodeOf(err error) codes.Code {
	// An unknown outcome takes precedence over any other error that err wraps.
	if errors.Is(err, ErrUnknownOutcome) {
		return codes.Unavailable
	}

	switch {
	case errors.Is(err, ErrNotRoot), errors.Is(err, ErrNoRoot), errors.Is(err, ErrStopped):
		return codes.FailedPrecondition
	case errors.Is(err, ErrRefused), errors.Is(err, ErrRemoved):
		return codes.PermissionDenied
	case errors.Is(err, ErrRubbish), errors.Is(err, catalog.ErrInvalid):
		return codes.InvalidArgument
	case errors.Is(err, errAttachAgain):
		return codes.Aborted
	case errors.Is(err, errReplaced):
		return codes.AlreadyExists
	case errors.Is(err, context.Canceled):
		return codes.Canceled
	case errors.Is(err, context.DeadlineExceeded):
		return codes.DeadlineExceeded
	default:
		return codes.Unavailable
	}
}

// fromStatus decodes the gRPC error of a call that may have changed something. The result is
// ErrUnknownOutcome, unless the code proves that nothing has changed.
func fromStatus(err error) error {
	rpcStatus := status.Convert(err)
	switch rpcStatus.Code() {
	case codes.OK:
		return nil
	case codes.FailedPrecondition:
		return fmt.Errorf("%w: %s", ErrNotRoot, rpcStatus.Message())
	case codes.PermissionDenied, codes.Unauthenticated:
		return fmt.Errorf("%w: %s", ErrRefused, rpcStatus.Message())
	case codes.InvalidArgument, codes.ResourceExhausted:
		return fmt.Errorf("%w: %s", ErrRubbish, rpcStatus.Message())
	}
	return fmt.Errorf("%w: %s", ErrUnknownOutcome, wording.Of(err))
}

// fromStream decodes the error with which a stream to the parent has ended.
func fromStream(err error) error {
	if errors.Is(err, io.EOF) {
		return errors.New("the parent ended the stream")
	}
	rpcStatus, ok := status.FromError(err)
	if !ok {
		return err
	}

	switch rpcStatus.Code() {
	case codes.OK:
		return err
	case codes.Aborted:
		return &kindError{errAttachAgain, rpcStatus.Message()}
	case codes.FailedPrecondition:
		return errParentNotLeader
	case codes.AlreadyExists:
		return &kindError{errReplaced, rpcStatus.Message()}
	case codes.PermissionDenied, codes.Unauthenticated:
		return fmt.Errorf("%w: %s", ErrRefused, rpcStatus.Message())
	case codes.InvalidArgument, codes.ResourceExhausted, codes.Internal:
		// Internal means that the message could not be decoded.
		return fmt.Errorf("%w: %s", ErrRubbish, rpcStatus.Message())
	}
	return err
}

// refused returns an error that wraps ErrRefused, and has only the formatted reason as its text.
func refused(format string, args ...any) error {
	return &kindError{ErrRefused, fmt.Sprintf(format, args...)}
}

// notMember returns an ErrNotMember for a site.
func notMember(site, group string) error {
	return &kindError{ErrNotMember,
		fmt.Sprintf("site %s is not a member of group %s; 'fanoutctl member list' lists them", site, group)}
}

// kindError matches one of the errors of this package with errors.Is. Its text is only the field text, without
// the text of that error.
type kindError struct {
	kind error
	text string
}

func (e *kindError) Error() string { return e.text }
func (e *kindError) Unwrap() error { return e.kind }
