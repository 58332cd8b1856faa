package admin

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/route"
)

// atHeadquarters answers a call at the root of headquarters. Other groups refuse it, and name the action what.
func atHeadquarters[Req, Res any](
	ctx context.Context, s *Server, what string, how route.Call, req *Req,
	call route.Method[Req, Res],
	here func(ctx context.Context, req *Req, actor string) (*Res, error),
) (*Res, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.headquarters(what); err != nil {
		return nil, err
	}
	return route.AtRoot(ctx, s.Parts.Router, actor, how, req, call, func(ctx context.Context) (*Res, error) { return here(ctx, req, actor) })
}

// atSite answers a call at a site of this group or of one below it.
func atSite[Req, Res any](
	ctx context.Context, s *Server, site string, req *Req,
	call route.Method[Req, Res],
	here func() (*Res, error),
) (*Res, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	if s.isOwn(site) {
		return here()
	}
	return route.AtRoot(ctx, s.Parts.Router, actor, route.Ask, req, call, func(ctx context.Context) (*Res, error) {
		if err := s.checkSite(site); err != nil {
			return nil, err
		}
		return call(s.Parts.Router.Site(ctx, site), peers.OnBehalf(ctx, actor), req)
	})
}

// atGroupBelow passes a request on to a group below. what names the action in a refusal, such as "freeze". The
// root calls done with the answer.
func atGroupBelow[Req, Res any](
	ctx context.Context, s *Server, actor, what, group string, req *Req,
	call route.Method[Req, Res], done func(*Res),
) (*Res, error) {
	own := s.Parts.Config.Group
	if !grouppath.Below(group, own) {
		return nil, status.Errorf(codes.FailedPrecondition, "this is an agent of group %s; to %s %s, ask an agent of that "+
			"group or of one above it", own, what, group)
	}
	return route.AtRoot(ctx, s.Parts.Router, actor, route.Ask, req, call, func(ctx context.Context) (*Res, error) {
		if len(s.Parts.Node.Subtree(group)) == 0 {
			return nil, s.Parts.Overview.UnknownGroup(s.Parts.Node.Health(), group)
		}
		resp, err := route.ChangeGroup(ctx, s.Parts.Router, group, actor, req, call)
		done(resp)
		return resp, err
	})
}

// checkSite returns an error with suggestions if no site has a name.
func (s *Server) checkSite(site string) error {
	if s.Parts.Router.Knows(site) {
		return nil
	}
	return s.Parts.Overview.UnknownSite(s.Parts.Node.Health(), site, "verify")
}
