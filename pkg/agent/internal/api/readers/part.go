package readers

import (
	"context"
	"maps"
	"slices"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/access"
	"github.com/fanout-io/fanout/pkg/agent/internal/api/admin"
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
	denied := &access.Denied{Person: p.person.Name, Action: access.Action{Verb: access.View, Group: group}, Role: catalog.RoleViewer}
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
		next := p.tree(r)
		if err := p.allowAll(); err != nil && len(next.GetGroups()) == 0 {
			return err
		}
		return send(next)
	})
}

// Where implements web.Fabric.
func (p part) Where(ctx context.Context, req *adminv1.WhereRequest, send func(*adminv1.WhereResponse) error) error {
	return p.Page.Where(ctx, req, func(r *adminv1.WhereResponse) error {
		r = p.where(r)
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
	return p.Page.Why(ctx, req)
}

// Rollouts implements web.Fabric. It leaves out the rollouts that don't concern the person's groups.
func (p part) Rollouts(ctx context.Context, req *adminv1.RolloutsRequest, send func(*adminv1.RolloutsResponse) error) error {
	return p.Page.Rollouts(ctx, req, func(r *adminv1.RolloutsResponse) error {
		next := p.rollouts(r)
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
	return r, nil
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
	if r = p.links(r); len(r.GetLinks()) == 0 {
		return r, p.allowAll()
	}
	return r, nil
}

// links returns the links of the person's groups.
func (p part) links(r *adminv1.LinksResponse) *adminv1.LinksResponse {
	r = proto.CloneOf(r)
	r.Links = slices.DeleteFunc(r.GetLinks(), func(l *adminv1.Link) bool { return !p.sees(l.GetGroup()) })
	r.Absent = slices.DeleteFunc(r.GetAbsent(), func(a *adminv1.Absent) bool { return !p.sees(a.GetGroup()) })
	return r
}

// tree returns what the person sees of the tree.
func (p part) tree(r *adminv1.TreeResponse) *adminv1.TreeResponse {
	next := &adminv1.TreeResponse{AsOf: r.GetAsOf(), NoRoot: r.GetNoRoot(), CutOff: r.GetCutOff()}
	for _, g := range r.GetGroups() {
		if p.sees(g.GetGroup()) {
			next.Groups = append(next.Groups, g)
		}
	}
	return next
}

// where returns where the person sees a ref.
func (p part) where(r *adminv1.WhereResponse) *adminv1.WhereResponse {
	r = proto.CloneOf(r)
	r.Sites = slices.DeleteFunc(r.GetSites(), func(s *adminv1.SiteRef) bool { return !p.sees(s.GetGroup()) })
	r.Running = slices.DeleteFunc(r.GetRunning(), func(g *adminv1.GroupRunning) bool { return !p.sees(g.GetGroup()) })
	r.Unpublished, r.Unread, r.Notes = nil, nil, nil // about headquarters
	return r
}

// rollouts returns the rollouts that concern the person's groups, as far as they do.
func (p part) rollouts(r *adminv1.RolloutsResponse) *adminv1.RolloutsResponse {
	next := &adminv1.RolloutsResponse{AsOf: r.GetAsOf()}
	for _, x := range r.GetRollouts() {
		x = proto.CloneOf(x)
		x.Groups = slices.DeleteFunc(x.GetGroups(), func(g *catalogv1.RolloutGroup) bool { return !p.sees(g.GetGroup()) })
		x.Steps = nil // they name other groups, too
		if len(x.GetGroups()) > 0 {
			next.Rollouts = append(next.Rollouts, x)
		}
	}
	for _, x := range r.GetRegional() {
		x = proto.CloneOf(x)
		maps.DeleteFunc(x.GetGroups(), func(group, _ string) bool { return !p.sees(group) })
		if len(x.GetGroups()) > 0 {
			next.Regional = append(next.Regional, x)
		}
	}
	for _, s := range r.GetSites() {
		if p.sees(s.GetGroup()) {
			next.Sites = append(next.Sites, s)
		}
	}
	return next
}
