package rollout

import (
	"context"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/internal/transport/callerr"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/peers"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Routes finds the tunnel that leads to a group below.
type Routes interface {
	Toward(group string) (tree.Tunnel, bool)
}

// CallBelow asks a group below own to change something in a person's name, such as its freeze. Each group on the
// route forwards the request.
func CallBelow[Req, Res any](
	ctx context.Context, routes Routes, own, group, actor string, req *Req,
	call func(adminv1.AdminServiceClient, context.Context, *Req, ...grpc.CallOption) (*Res, error),
) (*Res, error) {
	t, ok := routes.Toward(group)
	if !ok {
		return nil, status.Errorf(codes.Unavailable, "%s is not connected now, so nothing was changed there", group)
	}
	if actor == access.Local {
		actor += " at " + own // the group below has a local user of its own
	}
	resp, err := call(adminv1.NewAdminServiceClient(t.Conn), peers.OnBehalf(ctx, actor), req)
	if err == nil {
		return resp, nil
	}
	code, text := status.Code(err), wording.Of(err)
	switch {
	case callerr.TooOld(err):
		return nil, status.Errorf(codes.FailedPrecondition, "the agents of %s are too old for that: upgrade them; to freeze "+
			"or thaw, you can also ask one of them", t.Group)
	case !strings.HasPrefix(text, t.Group): // otherwise a group further down has added the name
		text = t.Group + ": " + text
	}
	return nil, status.Error(code, text)
}
