package admin

import (
	"cmp"
	"context"
	"strings"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/observe/traffic"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/budgets"
	"github.com/fanout-io/fanout/pkg/tree"
)

// LinkHandlers implement the calls that report the traffic on links and manage their budgets. A link is the
// connection between a group and its parent.
type LinkHandlers struct {
	*Base
	Commands *budgets.Commands
	Traffic  *traffic.Site
}

// Links describes the link of each group at or below the requested group. Any member may use its group's link,
// and each counts only its own part of the traffic. So the leader collects and merges these parts. With the
// field Here, or while the group has no leader, the response contains only this site's part.
func (s *LinkHandlers) Links(ctx context.Context, req *adminv1.LinksRequest) (*adminv1.LinksResponse, error) {
	actor, err := s.actor(ctx)
	if err != nil {
		return nil, err
	}
	if err := s.Node.CheckReplayed(); err != nil {
		return nil, err
	}

	req.Group = strings.TrimRight(req.GetGroup(), "/")
	if req.GetHere() {
		return s.Traffic.Part(req), nil
	}

	resp, err := route.AtLeader(ctx, s.Router, actor, route.Explain, req, adminv1.AdminServiceClient.Links,
		func(ctx context.Context) (*adminv1.LinksResponse, error) { return s.linksAtLeader(ctx, req, actor) })
	if route.IsNoLeader(err) {
		resp = s.Traffic.Part(req)
		resp.Absent = append(resp.Absent, &adminv1.Absent{Group: s.Config.Group, Reason: wording.Of(err)})
		return resp, nil
	}
	return resp, err
}

// linksAtLeader answers a request at the leader, from a cache if possible.
func (s *LinkHandlers) linksAtLeader(
	ctx context.Context, req *adminv1.LinksRequest, actor string,
) (*adminv1.LinksResponse, error) {
	topGroup := cmp.Or(req.GetGroup(), s.Config.Group)
	health := s.Node.Health()

	// A group above can ask for its whole subtree. It is a valid name, although it does not report to this group.
	isOwnOrAbove := grouppath.Within(s.Config.Group, topGroup)
	if health.Group(topGroup) == nil && !isOwnOrAbove {
		return nil, s.Overview.UnknownGroup(health, topGroup)
	}

	// Callers share a cached answer, so that many of them cause no extra traffic on the links. A call from a group
	// above (s.Tunnel) skips the cache, because that group has a cache of its own.
	gather := func() *adminv1.LinksResponse { return s.gatherLinks(ctx, actor, topGroup, req) }
	if s.Tunnel {
		return gather(), nil
	}
	return s.Traffic.CachedAnswer(ctx, req, gather)
}

// gatherLinks collects and merges the traffic data of the agents in topGroup and below it. It also asks
// witnesses. They fetch no content, but a witness can be the leader, whose reports cross the link.
func (s *LinkHandlers) gatherLinks(
	ctx context.Context, actor, topGroup string, req *adminv1.LinksRequest,
) *adminv1.LinksResponse {
	ctx, cancel := route.WithTierTimeout(ctx, topTimeout)
	defer cancel()

	// The members are asked only if this group's own link is requested. Headquarters has no such link.
	includesOwnLink := grouppath.Within(s.Config.Group, topGroup) && !s.Config.Headquarters()
	askMember := func(*treev1.SiteHealth) bool { return includesOwnLink }
	askGroup := func(group string) bool {
		isRequested := grouppath.Within(group, topGroup)
		isOnRoute := grouppath.Within(topGroup, group)
		return isRequested || isOnRoute
	}
	answers, absent := route.Each(ctx, s.Router, actor, askMember, askGroup,
		func(ctx context.Context, c adminv1.AdminServiceClient, group string) (*adminv1.LinksResponse, error) {
			// A member answers only for itself, and a group below for its whole subtree.
			isMember := group == s.Config.Group
			return c.Links(ctx, &adminv1.LinksRequest{Group: topGroup, Here: isMember, Day: req.GetDay()})
		})

	health := s.Node.Health()
	parts := append([]*adminv1.LinksResponse{s.Traffic.Part(req)}, answers...)
	resp := s.Traffic.Merge(topGroup, health.Groups, parts, absent)

	limits := budgets.NewLimits(s.Node.Catalog(), s.Config.Group, health.Groups)
	traffic.AddRoutes(resp.Links, limits, fetchingGroups(health), s.Env.Now())
	route.SortAbsent(resp.Absent)
	return resp
}

// fetchingGroups returns the set of groups whose carrier has content left to fetch. The carrier is the member
// that fetches content over the link for its group.
func fetchingGroups(health tree.HealthView) map[string]bool {
	isFetching := map[string]bool{}
	for _, h := range health.Sites {
		if h.GetBytesLeft() > 0 && health.Group(h.GetGroup()).GetCarrier() == h.GetSite() {
			isFetching[h.GetGroup()] = true
		}
	}
	return isFetching
}
