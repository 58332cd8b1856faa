package transfer

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/store"
)

var (
	// ErrNotFound means that this site neither has the content nor may get it. As the result of a fetch, it
	// means that this is true of every source.
	ErrNotFound = errors.New("content not found")
	// ErrDenied means that the caller may not read the content for the purpose (the record) that it named.
	ErrDenied = errors.New("not in the asker's scope")
	// ErrUnavailable means that the request is valid and may succeed later, or at another site.
	ErrUnavailable = errors.New("unavailable")
	// ErrLater means that the site is still getting the content and can serve it only when it is complete.
	// Ask again.
	ErrLater = fmt.Errorf("%w: not whole there yet", ErrUnavailable)
	// ErrElsewhere means that another flight has fetched the content in the meantime, for another repository.
	// The content may now be in this site's registry.
	ErrElsewhere = errors.New("fetched for another repository meanwhile")
	// ErrCorrupt means that bytes do not match their CRC-32C, or the content does not match its digest.
	ErrCorrupt = errors.New("corrupt content")
	// ErrBadSource means that the only sources are those that recently sent corrupt content for this digest.
	ErrBadSource = errors.New("every source sent corrupt content lately")
	// ErrProtocol means that a peer violated the protocol: a wrong offset, an empty or too large message, or
	// more data than requested.
	ErrProtocol = errors.New("protocol violated by peer")
	// ErrTruncated means that a source ended its stream without an error before the last byte.
	ErrTruncated = errors.New("stream ended early")
	// ErrStalled means that a source sent nothing for FetcherConfig.Stall.
	ErrStalled = errors.New("source stalled")
	// ErrSize means that the requested size is not the size of the content with that digest.
	ErrSize = errors.New("sizes differ")
	// ErrInvalid means that a request is malformed.
	ErrInvalid = errors.New("invalid request")
	// ErrClosed means that the fetcher has stopped.
	ErrClosed = errors.New("fetcher closed")
	// ErrReleased means that the flight was cancelled because its last handle was released. Its pieces are
	// kept.
	ErrReleased = errors.New("flight released")
)

// toStatus converts an error to the gRPC status that is sent to the caller. fromStatus is its inverse.
func toStatus(err error) error {
	if err == nil {
		return nil
	}

	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return status.Error(status.FromContextError(err).Code(), wording.Of(err))
	}

	// Two errors have statuses of their own: a site on the way runs a version that is too old for the content,
	// or a budget has stopped the link.
	if older := OlderVersionOf(err); older != nil {
		return older.status()
	}
	if stop, ok := StopOf(err); ok {
		return stop.status()
	}

	switch {
	case errors.Is(err, ErrSize):
		return sizeStatus(err)
	case errors.Is(err, ErrLater):
		return laterStatus(err)
	case errors.Is(err, ErrInvalid):
		return status.Error(codes.InvalidArgument, wording.Of(err))
	case errors.Is(err, ErrNotFound), errors.Is(err, store.ErrNotFound):
		return status.Error(codes.NotFound, wording.Of(err))
	case errors.Is(err, ErrDenied):
		return status.Error(codes.PermissionDenied, wording.Of(err))
	case errors.Is(err, ErrCorrupt), errors.Is(err, store.ErrDigestMismatch):
		return status.Error(codes.DataLoss, wording.Of(err))
	}
	return otherErrorStatus(err)
}

// otherErrorStatus returns the status for an error that has no code of its own in toStatus. An error that
// already has a status keeps it. Any other error becomes Unavailable.
func otherErrorStatus(err error) error {
	var statusErr interface{ GRPCStatus() *status.Status }
	if !errors.As(err, &statusErr) {
		return unavailableStatus(err)
	}

	st := statusErr.GRPCStatus()
	if st.Code() == codes.Unavailable && len(st.Details()) == 0 {
		// The caller takes a bare Unavailable to mean that this site did not answer. unavailableStatus adds the
		// details which show that it did.
		return unavailableStatus(err)
	}
	return st.Err()
}

// laterStatus returns the status for ErrLater: Unavailable, with the time after which the caller should ask
// again. Earlier versions of fanout treat it like any other ErrUnavailable.
func laterStatus(err error) error {
	st := status.New(codes.Unavailable, wording.Of(err))
	if detailed, err := st.WithDetails(durationpb.New(laterPause)); err == nil {
		st = detailed
	}
	return st.Err()
}

// isLater reports whether a status was made by laterStatus. Only that status has a duration among its details.
func isLater(err error) bool {
	return slices.ContainsFunc(status.Convert(err).Details(), func(d any) bool {
		_, ok := d.(*durationpb.Duration)
		return ok
	})
}

// FromStatus maps the error of a call to the transfer service to this package's errors.
func FromStatus(err error) error { return fromStatus(err) }

// fromStatus maps a gRPC status to this package's errors. The status stays in the error chain.
func fromStatus(err error) error {
	if err == nil {
		return nil
	}

	// An OlderVersionError and a StoppedError are not recognized by the code of their status alone.
	if olderErr := fromOlderStatus(err); olderErr != nil {
		return olderErr
	}
	if stoppedErr := fromStopStatus(err); stoppedErr != nil {
		return stoppedErr
	}

	var sentinel error
	switch status.Code(err) {
	case codes.NotFound:
		sentinel = ErrNotFound
	case codes.PermissionDenied, codes.Unauthenticated:
		sentinel = ErrDenied
	case codes.DataLoss:
		sentinel = ErrCorrupt
	case codes.OutOfRange:
		return fromSizeStatus(err)
	case codes.InvalidArgument:
		sentinel = ErrInvalid
	case codes.Unavailable, codes.DeadlineExceeded, codes.ResourceExhausted:
		sentinel = ErrUnavailable
		if isLater(err) {
			sentinel = ErrLater
		}
	default:
		return err
	}
	return fmt.Errorf("%w: %w", sentinel, err)
}

// errDataLoss means that the source itself reported its content as corrupt. Unlike after a wrong CRC, all that
// this source has sent must then be dropped.
var errDataLoss = fmt.Errorf("%w, says the source", ErrCorrupt)

// wireError converts the error of a stream to this package's errors. If ctx was cancelled because the source
// sent no content for too long (see stallWatch), it returns that cause instead: ErrStalled or ErrLater.
func wireError(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); errors.Is(cause, ErrStalled) || errors.Is(cause, ErrLater) {
		return cause
	}
	if status.Code(err) == codes.DataLoss {
		return fmt.Errorf("%w: %w", errDataLoss, err)
	}
	return fromStatus(err)
}

// errorKind returns the metric label of an error.
func errorKind(err error) string {
	for _, k := range []struct {
		err  error
		name string
	}{
		{ErrNotFound, "not_found"},
		{ErrDenied, "denied"},
		{ErrCorrupt, "corrupt"},
		{ErrProtocol, "protocol"},
		{ErrTruncated, "truncated"},
		{ErrStalled, "stalled"},
		{ErrInvalid, "invalid"},
		{ErrUnavailable, "unavailable"},
	} {
		if errors.Is(err, k.err) {
			return k.name
		}
	}
	return "other"
}
