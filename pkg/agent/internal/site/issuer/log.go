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

// callOf returns the entry in the log of calls for a site's request.
func callOf(ctx context.Context, id identity.ID, action string) calls.Call {
	call := calls.Call{User: "site " + id.Site, Identity: id.String(), Action: action, From: "socket"}
	if p, ok := peer.FromContext(ctx); ok {
		call.From = p.Addr.String()
	}
	return call
}

// logJoin writes to the log of calls that a site or user has joined, or why it could not. Anybody who reaches
// an agent can try to join, so the failures of one host are logged only once a minute. The same limit applies
// to the successes of one site or user.
func (i *Issuer) logJoin(ctx context.Context, id identity.ID, err error) {
	call := callOf(ctx, id, "Join")
	call.Subjects = []string{id.Group, id.Site}
	if id.IsUser() {
		call.User = id.User
		call.Subjects = []string{id.User}
	}

	// Repeats are recognized by key: the identity for a success, and the caller's host for a failure.
	call.Result = calls.Done
	key := call.Identity
	if err != nil {
		call.Result = calls.Failed
		call.Message = status.Convert(err).Message()
		key, _, _ = net.SplitHostPort(call.From)
	}
	if status.Code(err) == codes.PermissionDenied {
		call.Result = calls.Denied
	}

	if i.joinRepeats.ShouldLog(key) {
		i.Calls.Begin(call)
	}
}
