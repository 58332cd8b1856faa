package callerr

import (
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// IsAgentTooOld reports whether an agent has refused a call from a group above it because the agent's version is too
// old. Either the agent lacks the method, or it does not yet allow groups above to call it. Older agents
// report the second case only in the text of the error.
func IsAgentTooOld(err error) bool {
	st := status.Convert(err)
	if st.Code() == codes.Unimplemented {
		return true
	}
	return st.Code() == codes.PermissionDenied && strings.Contains(st.Message(), "may not call")
}
