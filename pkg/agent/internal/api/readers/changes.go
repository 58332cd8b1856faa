package readers

import (
	"context"
	"path"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/auth/login"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/web"
)

// changes lets the web page act in the name of a person who is logged in. It implements web.Changes. Each
// web.Change is one call of the admin service, such as the approval of a rollout. The guard, which checks the
// roles of callers, treats it like a gRPC call.
type changes struct {
	readers *Readers
	person  *login.Person
	address string // the network address of the person's browser
}

// Allowed implements web.Changes. It removes the changes that the person may not make from candidates.
func (s changes) Allowed(ctx context.Context, candidates []web.Change) []web.Change {
	g := s.readers.guard
	return slices.DeleteFunc(candidates, func(c web.Change) bool {
		// Only headquarters starts rollouts, whatever the roles are.
		_, startsRollout := c.Request.(*adminv1.StartRolloutRequest)
		if startsRollout && !s.readers.conf.Headquarters() {
			return true
		}

		// Whether a person may approve a rollout also depends on who started it. That is normally checked by
		// the handler, which does not run here, so pass the check to the guard.
		var extraCheck func(context.Context) error
		if req, ok := c.Request.(*adminv1.SteerRolloutRequest); ok && req.GetVerb() == catalog.SteerApprove {
			extraCheck = func(ctx context.Context) error {
				return guard.AllowApproval(ctx, g.Tables.Rollout(req.GetId()))
			}
		}
		return g.Check(callContext(ctx, s.person, s.address), c.Method, c.Request, extraCheck) != nil
	})
}

// Make implements web.Changes. It calls the handler as a gRPC server does, with the guard as the interceptor.
func (s changes) Make(ctx context.Context, c web.Change) error {
	methods := adminv1.AdminService_ServiceDesc.Methods
	index := slices.IndexFunc(methods, func(m grpc.MethodDesc) bool { return m.MethodName == path.Base(c.Method) })
	method := methods[index]

	decode := func(req any) error {
		proto.Merge(req.(proto.Message), c.Request)
		return nil
	}
	interceptor := func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		return s.readers.guard.Invoke(ctx, c.Method, req, handler)
	}

	resp, err := method.Handler(s.readers.page.Server, callContext(ctx, s.person, s.address), decode, interceptor)
	if err == nil {
		proto.Merge(c.Response, resp.(proto.Message))
	}
	return err
}
