package callerr

import (
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestTooOld(t *testing.T) {
	for err, want := range map[error]bool{
		status.Error(codes.Unimplemented, "unknown method"):                         true,
		status.Error(codes.PermissionDenied, "groups above may not call SetFreeze"): true,
		status.Error(codes.PermissionDenied, "ann is not allowed to freeze"):        false,
		status.Error(codes.InvalidArgument, "may not call"):                         false,
		nil: false,
	} {
		if got := IsAgentTooOld(err); got != want {
			t.Errorf("%v: %v", err, got)
		}
	}
}
