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

// Base contains the parts that all handlers need to identify the caller, to resolve names, and to find the
// agent that must answer a call.
//
// A user may call any agent, so most handlers first route the call: atHeadquarters to the leader of
// headquarters, atSite to one site, and atGroupBelow to a group below this one. In these functions, call is
// the method of the gRPC client with which the request is forwarded, such as adminv1.AdminServiceClient.Purge.
// actor is always the name of the caller.
type Base struct {
	Config   *config.Config
	Env      *env.Env
	Node     *member.Member
	Router   *route.Router
	Overview *overview.Overview
	Events   *telemetry.Events
	Logger   *slog.Logger

	// TLS is true if the agent uses TLS, so that callers must have an identity.
	TLS bool
	// Local is true if the server answers calls from within this agent, which do not pass the guard (the
	// access check of package guard).
	Local bool
	// Tunnel is true if the server answers calls from the groups above. They arrive through the tunnel, a gRPC
	// connection inside the connection that this group has opened to its parent.
	Tunnel bool
}

// atHeadquarters runs handle at the leader of headquarters. Another member of headquarters forwards the
// request to the leader with call. kind determines whether that is retried, and whether the leader first makes
// sure that its catalog is current.
//
// An agent of any other group refuses the request. action describes the request in that error, such as "allow
// deletions".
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

	// At the leader, AtLeader runs the function. At any other member, it forwards req to the leader with call.
	return route.AtLeader(ctx, s.Router, actor, kind, req, call,
		func(ctx context.Context) (*Res, error) { return handle(ctx, req, actor) })
}

// atSite runs handle at the given site, which must be in this group or in a group below it. An empty site
// means this one. A request for another site is forwarded with call, first to the leader and from there toward
// the site.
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

// atGroupBelow uses call to forward a request through the leader to a group below this one. It refuses a group
// that is not below this one. action describes the request in that error, such as "freeze".
//
// The leader passes the group's response to onResponse before it returns it. The response is nil if the call
// failed.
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
		isKnown := len(s.Node.Subtree(group)) > 0
		if !isKnown {
			return nil, s.Overview.UnknownGroup(s.Node.Health(), group)
		}
		resp, err := route.ChangeGroup(ctx, s.Router, group, actor, req, call)
		onResponse(resp)
		return resp, err
	})
}

// checkSite returns an error if the site is not known in this group or below it. The error suggests similar
// names.
func (s *Base) checkSite(site string) error {
	if s.Router.KnowsSite(site) {
		return nil
	}
	// If site is the name of a group, the error suggests "fanoutctl verify" for one of its sites.
	return s.Overview.UnknownSite(s.Node.Health(), site, "verify")
}

// actor returns the name of the caller, whom the guard has already admitted. A caller that the guard has not
// identified counts as the local user if the call comes from within the agent, or if the agent runs without
// TLS.
func (s *Base) actor(ctx context.Context) (string, error) {
	if caller, ok := guard.From(ctx); ok {
		return caller.Name, nil
	}
	if s.Local || !s.TLS {
		return access.Local, nil
	}
	return "", status.Error(codes.Unauthenticated, "the client showed no certificate with an identity")
}

// requireHeadquarters returns an error unless this agent belongs to headquarters. action describes the refused
// request in that error.
func (s *Base) requireHeadquarters(action string) error {
	if s.Config.Headquarters() {
		return nil
	}
	return status.Errorf(codes.FailedPrecondition, "group %s is not headquarters; %s at an agent of %s",
		s.Config.Group, action, grouppath.Headquarters(s.Config.Group))
}

// isOwnSite reports whether the site name in a request refers to this site. An empty name does.
func (s *Base) isOwnSite(site string) bool { return site == "" || site == s.Config.Site }

// inOwnGroup reports whether a site belongs to this group.
func (s *Base) inOwnGroup(site string) bool {
	return s.isOwnSite(site) || s.Node.SiteHealth(site).GetGroup() == s.Config.Group
}

// otherMembers returns the connected members of the group, except this member.
func (s *Base) otherMembers() []tree.Peer {
	return slices.DeleteFunc(slices.Clone(s.Node.Roster().Members),
		func(m tree.Peer) bool { return m.Site == s.Config.Site })
}
