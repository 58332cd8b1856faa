package admin

import (
	"context"

	"google.golang.org/grpc"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/forward"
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

// streamAtRoot is atRoot for calls with a stream of answers.
func streamAtRoot[Req, Res any](
	s *Server, actor string, how rootCall, req *Req, stream grpc.ServerStreamingServer[Res],
	call func(adminv1.AdminServiceClient, context.Context, *Req,
		...grpc.CallOption) (grpc.ServerStreamingClient[Res], error),
	here func() error,
) error {
	return forward.Stream(s.root(), actor, how, req, stream, call, here)
}
