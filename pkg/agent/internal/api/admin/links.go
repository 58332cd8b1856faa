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
		func(ctx context.Context) (*adminv1.LinksResponse, error) {
			topGroup := cmp.Or(req.GetGroup(), s.Config.Group)
			health := s.Node.Health()
			if health.Group(topGroup) == nil && !grouppath.Within(s.Config.Group, topGroup) {
				return nil, s.Overview.UnknownGroup(health, topGroup)
			}

			// Callers share a cached answer, so that many readers cause no extra traffic on the links. A call
			// from a group above (s.Tunnel) skips the cache, because that group has a cache of its own.
			gather := func() *adminv1.LinksResponse { return s.gatherLinks(ctx, actor, topGroup, req) }
			if s.Tunnel {
				return gather(), nil
			}
			return s.Traffic.CachedAnswer(ctx, req, gather)
		})
	if route.IsNoLeader(err) {
		resp = s.Traffic.Part(req)
		resp.Absent = append(resp.Absent, &adminv1.Absent{Group: s.Config.Group, Reason: wording.Of(err)})
		return resp, nil
	}
	return resp, err
}

// gatherLinks collects and merges the traffic data of the agents in topGroup and below it. It also asks
// witnesses. They fetch no content, but a witness can be the leader, whose reports cross the link.
func (s *LinkHandlers) gatherLinks(
	ctx context.Context, actor, topGroup string, req *adminv1.LinksRequest,
) *adminv1.LinksResponse {
	ctx, cancel := route.WithTierTimeout(ctx, topTimeout)
	defer cancel()

	// Headquarters has no link to a parent, so its members are not asked.
	askMember := func(*treev1.SiteHealth) bool {
		return grouppath.Within(s.Config.Group, topGroup) && !s.Config.Headquarters()
	}
	askGroup := func(group string) bool { return grouppath.Within(group, topGroup) || grouppath.Within(topGroup, group) }
	answers, absent := route.Each(ctx, s.Router, actor, askMember, askGroup,
		func(ctx context.Context, c adminv1.AdminServiceClient, group string) (*adminv1.LinksResponse, error) {
			return c.Links(ctx, &adminv1.LinksRequest{Group: topGroup, Here: group == s.Config.Group, Day: req.GetDay()})
		})

	health := s.Node.Health()
	parts := append([]*adminv1.LinksResponse{s.Traffic.Part(req)}, answers...)
	resp := s.Traffic.Merge(topGroup, health.Groups, parts, absent)

	// A group is fetching if its carrier, the member that uses the link, has content left to fetch.
	isFetching := map[string]bool{}
	for _, h := range health.Sites {
		if h.GetBytesLeft() > 0 && health.Group(h.GetGroup()).GetCarrier() == h.GetSite() {
			isFetching[h.GetGroup()] = true
		}
	}
	limits := budgets.NewLimits(s.Node.Catalog(), s.Config.Group, health.Groups)
	traffic.AddRoutes(resp.Links, limits, isFetching, s.Env.Now())

	route.SortAbsent(resp.Absent)
	return resp
}
