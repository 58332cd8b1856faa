package admin

import (
	"context"
	"log/slog"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/overview"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/guard"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/telemetry"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Base is what all handlers need: it identifies the caller, resolves names, and finds the agent that answers.
type Base struct {
	Config   *config.Config
	Env      *env.Env
	Node     *member.Member
	Router   *route.Router
	Overview *overview.Overview
	Events   *telemetry.Events
	Logger   *slog.Logger

	TLS    bool // the agent uses TLS, so callers must have an identity
	Local  bool // the server answers this agent itself, without a guard
	Tunnel bool // the server answers the groups above
}

// atHeadquarters answers a call at the root of headquarters. Other groups refuse it, and name the action what.
func atHeadquarters[Req, Res any](
	ctx context.Context, s *Base, action string, kind route.Call, req *Req,
	call route.Method[Req, Res],
	handle func(ctx context.Context, req *Req, actor string) (*Res, error),
) (*Res, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.requireHeadquarters(action); err != nil {
		return nil, err
	}
	return route.AtLeader(ctx, s.Router, actor, kind, req, call,
		func(ctx context.Context) (*Res, error) { return handle(ctx, req, actor) })
}

// atSite answers a call at a site of this group or of one below it.
func atSite[Req, Res any](
	ctx context.Context, s *Base, site string, req *Req,
	call route.Method[Req, Res],
	handle func() (*Res, error),
) (*Res, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	if s.isOwnSite(site) {
		return handle()
	}
	return route.AtLeader(ctx, s.Router, actor, route.Ask, req, call, func(ctx context.Context) (*Res, error) {
		if err := s.checkSite(site); err != nil {
			return nil, err
		}
		return call(s.Router.Site(ctx, site), peers.OnBehalf(ctx, actor), req)
	})
}

// atGroupBelow passes a request on to a group below. what names the action in a refusal, such as "freeze". The
// root calls done with the answer.
func atGroupBelow[Req, Res any](
	ctx context.Context, s *Base, actor, action, group string, req *Req,
	call route.Method[Req, Res], onResponse func(*Res),
) (*Res, error) {
	own := s.Config.Group
	if !grouppath.Below(group, own) {
		return nil, status.Errorf(codes.FailedPrecondition, "this is an agent of group %s; to %s %s, ask an agent of that "+
			"group or of one above it", own, action, group)
	}
	return route.AtLeader(ctx, s.Router, actor, route.Ask, req, call, func(ctx context.Context) (*Res, error) {
		if len(s.Node.Subtree(group)) == 0 {
			return nil, s.Overview.UnknownGroup(s.Node.Health(), group)
		}
		resp, err := route.ChangeGroup(ctx, s.Router, group, actor, req, call)
		onResponse(resp)
		return resp, err
	})
}

// checkSite returns an error with suggestions if no site has a name.
func (s *Base) checkSite(site string) error {
	if s.Router.Knows(site) {
		return nil
	}
	return s.Overview.UnknownSite(s.Node.Health(), site, "verify")
}

// actor returns the name of the caller, whom the guard has admitted.
func (s *Base) actor(ctx context.Context) (string, error) {
	if caller, ok := guard.From(ctx); ok {
		return caller.Name, nil
	}
	if s.Local || !s.TLS {
		return access.Local, nil
	}
	return "", status.Error(codes.Unauthenticated, "the client showed no certificate with an identity")
}

// requireHeadquarters refuses what can be done at headquarters only.
func (s *Base) requireHeadquarters(what string) error {
	if s.Config.Headquarters() {
		return nil
	}
	return status.Errorf(codes.FailedPrecondition, "group %s is not headquarters; %s at an agent of %s",
		s.Config.Group, what, grouppath.Headquarters(s.Config.Group))
}

// isOwnSite reports whether a request is about this site: by name, or because it names none.
func (s *Base) isOwnSite(site string) bool { return site == "" || site == s.Config.Site }

// inOwnGroup reports whether a site belongs to this group.
func (s *Base) inOwnGroup(site string) bool {
	return s.isOwnSite(site) || s.Node.SiteHealth(site).GetGroup() == s.Config.Group
}

// otherMembers returns the members of the group that are connected, without this one.
func (s *Base) otherMembers() []tree.Peer {
	return slices.DeleteFunc(slices.Clone(s.Node.Roster().Members),
		func(m tree.Peer) bool { return m.Site == s.Config.Site })
}
