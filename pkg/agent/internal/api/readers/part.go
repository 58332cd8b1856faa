package readers

import (
	"context"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/admin"
	"github.com/fanout-io/fanout/pkg/agent/internal/rpc/region"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// part answers what a person sees who may view some groups only.
type part struct {
	admin.Page
	readers *Readers
	person  access.Person
	groups  []string // patterns
}

func (p part) sees(group string) bool { return catalog.MatchPatterns(p.groups, nil, group) }

// allow refuses answers about groups that the person may not view.
func (p part) allow(group string) error {
	if p.sees(group) {
		return nil
	}
	denied := &access.Denied{
		Person: p.person.Name,
		Action: access.Action{Verb: access.View, Group: group},
		Role:   catalog.RoleViewer,
	}
	return status.Error(codes.PermissionDenied, denied.Error())
}

// allowAll refuses answers that are about the whole subtree of this agent.
func (p part) allowAll() error { return p.allow(p.readers.conf.Group) }

func (p part) allowSite(site string) error {
	if site == "" || site == p.readers.conf.Site {
		return p.allowAll()
	}
	group := p.readers.guard.Tables.GroupOf(site)
	if group == "" { // it may be the name of a group
		return p.allowAll()
	}
	return p.allow(group)
}

// Tree implements web.Fabric.
func (p part) Tree(ctx context.Context, req *adminv1.TreeRequest, send func(*adminv1.TreeResponse) error) error {
	return p.Page.Tree(ctx, req, func(r *adminv1.TreeResponse) error {
		next := limited(p, r)
		if err := p.allowAll(); err != nil && len(next.GetGroups()) == 0 {
			return err
		}
		return send(next)
	})
}

// Where implements web.Fabric.
func (p part) Where(ctx context.Context, req *adminv1.WhereRequest, send func(*adminv1.WhereResponse) error) error {
	return p.Page.Where(ctx, req, func(r *adminv1.WhereResponse) error {
		r = limited(p, r)
		if err := p.allowAll(); err != nil && len(r.GetSites()) == 0 {
			return err
		}
		return send(r)
	})
}

// Pending implements web.Fabric.
func (p part) Pending(ctx context.Context, req *adminv1.PendingRequest, send func(*adminv1.PendingResponse) error) error {
	if err := p.allowSite(req.GetSite()); err != nil {
		return err
	}
	return p.Page.Pending(ctx, req, send)
}

// Why implements web.Fabric.
func (p part) Why(ctx context.Context, req *adminv1.WhyRequest) (*adminv1.WhyResponse, error) {
	if err := p.allowSite(req.GetSite()); err != nil {
		return nil, err
	}
	r, err := p.Page.Why(ctx, req)
	if err != nil {
		return nil, err
	}
	return limited(p, r), nil
}

// Rollouts implements web.Fabric. It leaves out the rollouts that don't concern the person's groups.
func (p part) Rollouts(ctx context.Context, req *adminv1.RolloutsRequest, send func(*adminv1.RolloutsResponse) error) error {
	return p.Page.Rollouts(ctx, req, func(r *adminv1.RolloutsResponse) error {
		next := limited(p, r)
		if err := p.allowAll(); err != nil && req.GetId() != "" && len(next.GetRollouts()) == 0 {
			return err
		}
		return send(next)
	})
}

// Images implements web.Lists.
func (p part) Images(ctx context.Context, req *adminv1.ImagesRequest, send func(*adminv1.ImagesResponse) error) error {
	if err := p.allowAll(); err != nil {
		return err
	}
	return p.Page.Images(ctx, req, send)
}

// Events implements web.Lists.
func (p part) Events(ctx context.Context, req *adminv1.EventsRequest, send func(*adminv1.EventsResponse) error) error {
	if err := p.allowAll(); err != nil {
		return err
	}
	return p.Page.Events(ctx, req, send)
}

// Episodes answers the page of the history.
func (p part) Episodes(ctx context.Context, req *adminv1.EpisodesRequest) (*adminv1.EpisodesResponse, error) {
	r, err := p.Page.Episodes(ctx, req)
	if err != nil {
		return nil, err
	}
	admin.LimitHistory(r, p.sees)
	return limited(p, r), nil
}

// Conflicts implements web.Lists.
func (p part) Conflicts(ctx context.Context) (*adminv1.ConflictsResponse, error) {
	if err := p.allowAll(); err != nil {
		return nil, err
	}
	return p.Page.Conflicts(ctx)
}

// Deletions implements web.Lists.
func (p part) Deletions(ctx context.Context) (*adminv1.DeletionsResponse, error) {
	if err := p.allowAll(); err != nil {
		return nil, err
	}
	return p.Page.Deletions(ctx)
}

// Links answers the page of links.
func (p part) Links(ctx context.Context, req *adminv1.LinksRequest) (*adminv1.LinksResponse, error) {
	if group := req.GetGroup(); group != "" && !p.sees(group) {
		return nil, p.allow(group)
	}
	r, err := p.Page.Links(ctx, req)
	if err != nil {
		return nil, err
	}
	r = limited(p, r)
	if len(r.GetLinks()) == 0 {
		return r, p.allowAll()
	}
	return r, nil
}

// limited returns what the person sees of an answer.
func limited[T proto.Message](p part, answer T) T {
	return region.New(p.readers.guard.Catalog(), p.sees).Limit(answer).(T)
}
