package callerr

import (
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TooOld reports whether an agent has refused a call from a group above because of its version. Either it lacks the
// method, or it does not offer the method to groups above yet. An older agent says the latter only in its text.
func TooOld(err error) bool {
	st := status.Convert(err)
	return st.Code() == codes.Unimplemented ||
		st.Code() == codes.PermissionDenied && strings.Contains(st.Message(), "may not call")
}
