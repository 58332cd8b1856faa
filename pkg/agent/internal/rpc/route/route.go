// Package route sends calls of the admin service to other agents. No other part of the agent creates a client
// of that service.
//
// A Router returns a client for the leader of the group, for a site, or for a group below. The members of the
// group are called directly. A group below is called through its tunnel, which is a connection that the child
// group has opened to its parent. The child passes the call on if it is meant for a group further down.
//
// The leader answers most calls, because only the leader receives the reports of all sites below, and its
// catalog has every acknowledged change. AtLeader, StreamAtLeader and WatchAtLeader forward a call to the
// leader, in the name of the user who made it. Each and Poll ask many agents at once.
package route

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/member"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/peers"
	"github.com/fanout-io/fanout/pkg/config"
)

// Router returns clients for other agents. If an agent can't be reached, Router still returns a client, whose
// calls all fail with the reason. So a caller has only one error to handle. The caller must mark its context
// with peers.OnBehalf or peers.Forward.
type Router struct {
	Config *config.Config
	Node   *member.Member
	Peers  *peers.Peers
}

// Method is a method of the admin service with one answer, such as adminv1.AdminServiceClient.Why.
type Method[Req, Res any] = func(adminv1.AdminServiceClient, context.Context, *Req, ...grpc.CallOption) (*Res, error)

// StreamMethod is a method of the admin service with a stream of answers.
type StreamMethod[Req, Res any] = func(
	adminv1.AdminServiceClient, context.Context, *Req, ...grpc.CallOption,
) (grpc.ServerStreamingClient[Res], error)

// Member returns a client of the member at a fabric address.
func (r *Router) Member(ctx context.Context, addr string) adminv1.AdminServiceClient {
	conn, err := r.dial(ctx, addr)
	if err != nil {
		conn = failedConn{err}
	}
	return adminv1.NewAdminServiceClient(conn)
}

// dial returns the connection to a fabric address. Its error has the code Unavailable.
func (r *Router) dial(ctx context.Context, addr string) (grpc.ClientConnInterface, error) {
	conn, err := r.Peers.Conn(ctx, addr)
	if err != nil {
		return nil, status.Error(codes.Unavailable, wording.Error(err))
	}
	return conn, nil
}

// KnowsSite reports whether a site is known in this group or below it.
func (r *Router) KnowsSite(site string) bool {
	return r.Node.Catalog().Member(site).GetFabricAddress() != "" || r.Node.SiteHealth(site) != nil
}

// Site returns a client for calls to another site. For a site in a group below, the client leads to the leader
// of the next group on the route, which passes the call on.
func (r *Router) Site(ctx context.Context, site string) adminv1.AdminServiceClient {
	if addr := r.Node.Catalog().Member(site).GetFabricAddress(); addr != "" {
		return r.Member(ctx, addr)
	}

	health := r.Node.SiteHealth(site)
	switch {
	case health == nil:
		return noRoute(codes.NotFound, "no site %q is known here; 'fanoutctl tree' lists them", site)
	case health.GetGroup() == r.Config.Group:
		return noRoute(codes.Unavailable, "the fabric address of %s is not known; its agent has not joined yet", site)
	}

	if tunnel, ok := r.Node.Toward(health.GetGroup()); ok {
		return adminv1.NewAdminServiceClient(tunnel.Conn)
	}
	return noRoute(codes.Unavailable,
		"%s is in group %s, which can't be reached from here now: the group on the route is not attached", site, health.GetGroup())
}

// Group returns a client for calls to a group below. The client leads to the leader of that group, or to the
// leader of the next group on the route.
func (r *Router) Group(group string) adminv1.AdminServiceClient {
	if tunnel, ok := r.Node.Toward(group); ok {
		group = tunnel.Group
	}
	return r.Child(group)
}

// Child returns a client of the leader of a group that is attached directly to this agent. Unlike with Group,
// no other group answers in its place.
func (r *Router) Child(group string) adminv1.AdminServiceClient {
	if tunnel, ok := r.Node.Toward(group); ok && tunnel.Group == group {
		return adminv1.NewAdminServiceClient(tunnel.Conn)
	}
	return noRoute(codes.Unavailable, "%s is not attached here", group)
}

// ChangeGroup asks a group below to change something, such as its freeze, in the name of the user actor.
func ChangeGroup[Req, Res any](
	ctx context.Context, r *Router, group, actor string, req *Req, call Method[Req, Res],
) (*Res, error) {
	tunnel, ok := r.Node.Toward(group)
	if !ok {
		return nil, status.Errorf(codes.Unavailable, "%s is not connected now, so nothing was changed there", group)
	}

	if actor == access.Local {
		// The group below has a local user of its own, so add this group to the name.
		actor += " at " + r.Config.Group
	}

	resp, err := call(adminv1.NewAdminServiceClient(tunnel.Conn), peers.OnBehalf(ctx, actor), req)
	if err != nil {
		return nil, changeError(tunnel.Group, err)
	}
	return resp, nil
}

// WhyNoLeader returns the reason why the group has no leader, which the text and the roster call "root". It
// returns "" if there is a leader, or if this agent is no longer a member.
func (r *Router) WhyNoLeader() string {
	roster := r.Node.Roster()
	if roster.IsRoot || roster.Root != "" || r.Node.Removed() {
		return ""
	}

	text := "group " + r.Config.Group + " has no root now"
	if why := r.Node.Waiting(); why != "" {
		text += ": " + wording.OneLine(why)
	}
	return text
}

// tierMargin is how much less time a call gets at each tier (level of the tree of groups) than at the tier
// above. So the lowest tier gives up first, and the tiers above still have time to answer.
const tierMargin = time.Second

// minTierTimeout is the time that a call to the next tier gets even if the caller's deadline is nearer.
const minTierTimeout = tierMargin / 10

// WithTierTimeout returns the context for a call to the next tier of the tree. It ends after limit, or shortly
// before the deadline of ctx, so that this agent has time to answer without the result of the call.
func WithTierTimeout(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	if end, ok := ctx.Deadline(); ok {
		remaining := time.Until(end) - tierMargin
		limit = max(min(limit, remaining), minTierTimeout)
	}
	return context.WithTimeout(ctx, limit)
}
