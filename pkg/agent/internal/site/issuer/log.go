package issuer

import (
	"context"
	"net"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/calls"
	"github.com/fanout-io/fanout/pkg/identity"
)

// callOf describes a call of a site for the log of calls.
func callOf(ctx context.Context, id identity.ID, action string) calls.Call {
	call := calls.Call{User: "site " + id.Site, Identity: id.String(), Action: action, From: "socket"}
	if p, ok := peer.FromContext(ctx); ok {
		call.From = p.Addr.String()
	}
	return call
}

// logJoin logs that a site or user joined, or why not. Anybody who reaches an agent can try, so the failures of a host are
// logged once a minute.
func (i *Issuer) logJoin(ctx context.Context, id identity.ID, err error) {
	call := callOf(ctx, id, "Join")
	call.Subjects = []string{id.Group, id.Site}
	if id.IsUser() {
		call.User, call.Subjects = id.User, []string{id.User}
	}
	call.Result = calls.Done
	key := call.Identity
	if err != nil {
		call.Result, call.Message = calls.Failed, status.Convert(err).Message()
		key, _, _ = net.SplitHostPort(call.From)
	}
	if status.Code(err) == codes.PermissionDenied {
		call.Result = calls.Denied
	}
	if i.joinRepeats.First(key) {
		i.Calls.Begin(call)
	}
}
