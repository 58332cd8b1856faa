package admin

import (
	"cmp"
	"context"
	"strings"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/wording"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/route"
	"github.com/fanout-io/fanout/pkg/agent/internal/link/budgets"
	"github.com/fanout-io/fanout/pkg/agent/internal/link/traffic"
)

// Links implements adminv1.AdminServiceServer.
func (s *Server) Links(ctx context.Context, req *adminv1.LinksRequest) (*adminv1.LinksResponse, error) {
	p := s.Parts
	actor, err := s.actor(ctx)
	if err == nil {
		err = p.Node.CheckReplayed()
	}
	if err != nil {
		return nil, err
	}
	if req.Group = strings.TrimRight(req.GetGroup(), "/"); req.GetHere() {
		return p.Links.Part(req), nil
	}
	r, err := route.AtRoot(ctx, s.Parts.Router, actor, route.Ask, req, adminv1.AdminServiceClient.Links,
		func(ctx context.Context) (*adminv1.LinksResponse, error) {
			top := cmp.Or(req.GetGroup(), p.Config.Group)
			if view := p.Node.Health(); view.Group(top) == nil && !grouppath.Within(p.Config.Group, top) {
				return nil, p.Overview.UnknownGroup(view, top)
			}
			if s.Tunnel { // the agent above shares the answer
				return p.gatherLinks(ctx, actor, top, req), nil
			}
			return p.Links.Share(ctx, req, func() *adminv1.LinksResponse { return p.gatherLinks(ctx, actor, top, req) })
		})
	if route.WithoutRoot(err) {
		r = p.Links.Part(req)
		r.Absent = append(r.Absent, &adminv1.Absent{Group: p.Config.Group, Reason: wording.Of(err)})
		return r, nil
	}
	return r, err
}

// gatherLinks asks the agents within the group top. It also asks witnesses, since a root's reports cross the link.
func (p *Parts) gatherLinks(ctx context.Context, actor, top string, req *adminv1.LinksRequest) *adminv1.LinksResponse {
	ctx, cancel := route.WithTierTimeout(ctx, topTimeout)
	defer cancel()
	answers, absent := route.Each(ctx, p.Router, actor,
		func(*treev1.SiteHealth) bool {
			return grouppath.Within(p.Config.Group, top) && !p.Config.Headquarters()
		},
		func(group string) bool { return grouppath.Within(group, top) || grouppath.Within(top, group) },
		func(ctx context.Context, c adminv1.AdminServiceClient, group string) (*adminv1.LinksResponse, error) {
			return c.Links(ctx, &adminv1.LinksRequest{Group: top, Here: group == p.Config.Group, Day: req.GetDay()})
		})
	view, fetching := p.Node.Health(), map[string]bool{}
	r := p.Links.Merge(top, view.Groups, append([]*adminv1.LinksResponse{p.Links.Part(req)}, answers...), absent)
	for _, h := range view.Sites {
		if h.GetBytesLeft() > 0 && view.Group(h.GetGroup()).GetCarrier() == h.GetSite() {
			fetching[h.GetGroup()] = true
		}
	}
	traffic.AddRoutes(r.Links, budgets.NewLimits(p.Node.Catalog(), p.Config.Group, view.Groups), fetching, time.Now())
	route.SortAbsent(r.Absent)
	return r
}
