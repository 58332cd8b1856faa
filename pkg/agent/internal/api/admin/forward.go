package admin

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/forward"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rollout"
)

// What calls need of the root.
type rootCall = forward.Call

var (
	askRoot       = forward.Ask
	explain       = forward.Explain
	readCatalog   = forward.ReadCatalog
	readSites     = forward.ReadSites
	changeCatalog = forward.ChangeCatalog
	changeMembers = forward.ChangeMembers
)

// root returns the way to the root of the group.
func (s *Server) root() *forward.Root {
	return &forward.Root{Config: s.Parts.Config, Node: s.Parts.Node, Dial: s.Parts.Dial,
		WhyNoRoot: s.Parts.Overview.WhyNoRoot}
}

// atRoot answers a call at the root.
func atRoot[Req, Res any](
	ctx context.Context, s *Server, actor string, how rootCall, req *Req,
	call func(adminv1.AdminServiceClient, context.Context, *Req, ...grpc.CallOption) (*Res, error),
	here func(context.Context) (*Res, error),
) (*Res, error) {
	return forward.At(ctx, s.root(), actor, how, req, call, here)
}

// atHeadquarters is atRoot for what exists at headquarters only. what is the request in words, for the refusal
// elsewhere.
func atHeadquarters[Req, Res any](
	ctx context.Context, s *Server, what string, how rootCall, req *Req,
	call func(adminv1.AdminServiceClient, context.Context, *Req, ...grpc.CallOption) (*Res, error),
	here func(ctx context.Context, req *Req, actor string) (*Res, error),
) (*Res, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.headquarters(what); err != nil {
		return nil, err
	}
	return atRoot(ctx, s, actor, how, req, call, func(ctx context.Context) (*Res, error) { return here(ctx, req, actor) })
}

// atSite answers a call at a site of this group or of one below it.
func atSite[Req, Res any](
	ctx context.Context, s *Server, site string, req *Req,
	call func(adminv1.AdminServiceClient, context.Context, *Req, ...grpc.CallOption) (*Res, error),
	here func() (*Res, error),
) (*Res, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	if s.isOwn(site) {
		return here()
	}
	return atRoot(ctx, s, actor, askRoot, req, call, func(ctx context.Context) (*Res, error) {
		client, err := s.Parts.Overview.Reach(ctx, site)
		if err != nil {
			return nil, err
		}
		return call(client, peers.OnBehalf(ctx, actor), req)
	})
}

// atGroupBelow passes a request on to a group below. what is the request in words, before the name of the group. The
// root calls done with the answer.
func atGroupBelow[Req, Res any](
	ctx context.Context, s *Server, actor, what, group string, req *Req,
	call func(adminv1.AdminServiceClient, context.Context, *Req, ...grpc.CallOption) (*Res, error), done func(*Res),
) (*Res, error) {
	own := s.Parts.Config.Group
	if !grouppath.Below(group, own) {
		return nil, status.Errorf(codes.FailedPrecondition, "this is an agent of group %s; to %s %s, ask an agent of that "+
			"group or of one above it", own, what, group)
	}
	return atRoot(ctx, s, actor, askRoot, req, call, func(ctx context.Context) (*Res, error) {
		if len(s.Parts.Node.Subtree(group)) == 0 {
			return nil, s.Parts.Overview.UnknownGroup(s.Parts.Node.Health(), group)
		}
		resp, err := rollout.CallBelow(ctx, s.Parts.Node, own, group, actor, req, call)
		done(resp)
		return resp, err
	})
}

// streamAtRoot is atRoot for calls with a stream of answers.
func streamAtRoot[Req, Res any](
	s *Server, actor string, how rootCall, req *Req, stream grpc.ServerStreamingServer[Res],
	call func(adminv1.AdminServiceClient, context.Context, *Req,
		...grpc.CallOption) (grpc.ServerStreamingClient[Res], error),
	here func() error,
) error {
	return forward.Stream(s.root(), actor, how, req, stream, call, here)
}
