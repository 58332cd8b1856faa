package route

import (
	"context"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/transport/callerr"
)

// noRoute returns a client whose calls all fail with the given code and message.
func noRoute(code codes.Code, format string, args ...any) adminv1.AdminServiceClient {
	return adminv1.NewAdminServiceClient(failedConn{status.Errorf(code, format, args...)})
}

// failedConn stands in for a connection that could not be made. Each call on it returns err.
type failedConn struct{ err error }

func (c failedConn) Invoke(context.Context, string, any, any, ...grpc.CallOption) error { return c.err }

func (c failedConn) NewStream(context.Context, *grpc.StreamDesc, string, ...grpc.CallOption) (grpc.ClientStream, error) {
	return nil, c.err
}

// whyAbsent converts the error of a call into the reason why the agent is missing from an answer.
func whyAbsent(err error) string {
	if status.Code(err) == codes.Unimplemented {
		return "its agent is too old; upgrade it"
	}
	return wording.Of(err)
}

// changeError converts the error of a change that was sent to a child group. The result names the group that refused.
func changeError(child string, err error) error {
	code := status.Code(err)
	text := wording.Of(err)
	switch {
	case callerr.IsAgentTooOld(err):
		return status.Errorf(codes.FailedPrecondition, "the agents of %s are too old for that: upgrade them; to freeze "+
			"or thaw, you can also ask one of them", child)
		// Put the child's name in front, unless a group further down has already done so.
	case !strings.HasPrefix(text, child):
		text = child + ": " + text
	}
	return status.Error(code, text)
}

// HasCause reports whether the gRPC details of an error contain a condition (a treev1.Trouble, with which a
// site reports what is wrong) for which matches returns true.
func HasCause(err error, matches func(*treev1.Trouble) bool) bool {
	return slices.ContainsFunc(status.Convert(err).Details(), func(detail any) bool {
		condition, ok := detail.(*treev1.Trouble)
		return ok && matches(condition)
	})
}
