package admin

import (
	"errors"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// changeStatus converts the error of a proposed change of the catalog into a gRPC status for the user. It
// returns nil for nil.
func changeStatus(err error) error {
	var refusal *catalog.Refusal
	switch {
	case err == nil:
		return nil
	case !errors.As(err, &refusal):
		return status.Error(codes.Unavailable, wording.Error(err))
	case errors.Is(err, catalog.ErrInvalid):
		return status.Error(codes.InvalidArgument, refusal.Message)
	}
	return status.Error(codes.FailedPrecondition, refusal.Message)
}

// asStatus is like changeStatus, but returns an error that is already a gRPC status unchanged.
func asStatus(err error) error {
	if _, isStatus := status.FromError(err); isStatus {
		return err
	}
	return changeStatus(err)
}
