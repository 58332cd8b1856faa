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

// limitedPage answers the web page's queries for a person who may view only some groups. It wraps admin.Page,
// and either removes the other groups from an answer or refuses the query.
type limitedPage struct {
	admin.Page
	readers *Readers
	person  access.Person
	// groupPatterns are the patterns of the groups that the person may view.
	groupPatterns []string
}

func (p limitedPage) mayView(group string) bool {
	return catalog.MatchPatterns(p.groupPatterns, nil /* exclude */, group)
}

// checkGroup returns an error with the code PermissionDenied if the person may not view a group.
func (p limitedPage) checkGroup(group string) error {
	if p.mayView(group) {
		return nil
	}

	denied := &access.Denied{
		Person: p.person.Name,
		Action: access.Action{Verb: access.View, Group: group},
		Role:   catalog.RoleViewer,
	}
	return status.Error(codes.PermissionDenied, denied.Error())
}

// checkSubtree returns an error unless the person may view this agent's group. It protects the answers that
// cover this group and all groups below it.
func (p limitedPage) checkSubtree() error { return p.checkGroup(p.readers.conf.Group) }

// checkEmptyAnswer decides about an answer in which nothing is left after the other groups were removed. A person
// who may view this agent's group gets that answer. Anybody else is refused, because the answer may be empty only
// for lack of a role.
func (p limitedPage) checkEmptyAnswer() error { return p.checkSubtree() }

// checkSite returns an error if the person may not view the group of a site. An empty site means this agent.
func (p limitedPage) checkSite(site string) error {
	if site == "" || site == p.readers.conf.Site {
		return p.checkSubtree()
	}
	group := p.readers.guard.Tables.GroupOf(site)
	if group == "" { // site is not a known site, and may be the name of a group
		return p.checkSubtree()
	}
	return p.checkGroup(group)
}

// Tree implements web.Fabric. It refuses the query if the person may view neither this agent's group nor any
// group in the answer.
func (p limitedPage) Tree(ctx context.Context, req *adminv1.TreeRequest, send func(*adminv1.TreeResponse) error) error {
	return p.Page.Tree(ctx, req, func(r *adminv1.TreeResponse) error {
		visible := limitToRegion(p, r)
		if len(visible.GetGroups()) == 0 {
			if err := p.checkEmptyAnswer(); err != nil {
				return err
			}
		}
		return send(visible)
	})
}

// Where implements web.Fabric. It refuses the query if the person may view neither this agent's group nor any
// site in the answer.
func (p limitedPage) Where(ctx context.Context, req *adminv1.WhereRequest, send func(*adminv1.WhereResponse) error) error {
	return p.Page.Where(ctx, req, func(r *adminv1.WhereResponse) error {
		visible := limitToRegion(p, r)
		if len(visible.GetSites()) == 0 {
			if err := p.checkEmptyAnswer(); err != nil {
				return err
			}
		}
		return send(visible)
	})
}

// Pending implements web.Fabric.
func (p limitedPage) Pending(ctx context.Context, req *adminv1.PendingRequest, send func(*adminv1.PendingResponse) error) error {
	if err := p.checkSite(req.GetSite()); err != nil {
		return err
	}
	return p.Page.Pending(ctx, req, send)
}

// Why implements web.Fabric.
func (p limitedPage) Why(ctx context.Context, req *adminv1.WhyRequest) (*adminv1.WhyResponse, error) {
	if err := p.checkSite(req.GetSite()); err != nil {
		return nil, err
	}
	r, err := p.Page.Why(ctx, req)
	if err != nil {
		return nil, err
	}
	return limitToRegion(p, r), nil
}

// Rollouts implements web.Fabric. It leaves out the rollouts that don't concern the person's groups, and
// refuses a query for such a rollout by its ID.
func (p limitedPage) Rollouts(ctx context.Context, req *adminv1.RolloutsRequest, send func(*adminv1.RolloutsResponse) error) error {
	return p.Page.Rollouts(ctx, req, func(r *adminv1.RolloutsResponse) error {
		visible := limitToRegion(p, r)
		if req.GetId() != "" && len(visible.GetRollouts()) == 0 {
			if err := p.checkEmptyAnswer(); err != nil {
				return err
			}
		}
		return send(visible)
	})
}

// Images implements web.Lists.
func (p limitedPage) Images(ctx context.Context, req *adminv1.ImagesRequest, send func(*adminv1.ImagesResponse) error) error {
	if err := p.checkSubtree(); err != nil {
		return err
	}
	return p.Page.Images(ctx, req, send)
}

// Events implements web.Lists.
func (p limitedPage) Events(ctx context.Context, req *adminv1.EventsRequest, send func(*adminv1.EventsResponse) error) error {
	if err := p.checkSubtree(); err != nil {
		return err
	}
	return p.Page.Events(ctx, req, send)
}

// Episodes returns the history of problems in the groups that the person may view.
func (p limitedPage) Episodes(ctx context.Context, req *adminv1.EpisodesRequest) (*adminv1.EpisodesResponse, error) {
	r, err := p.Page.Episodes(ctx, req)
	if err != nil {
		return nil, err
	}
	admin.LimitHistory(r, p.mayView)
	return limitToRegion(p, r), nil
}

// Board returns the versions in the groups that the person may view.
func (p limitedPage) Board(ctx context.Context, req *adminv1.BoardRequest) (*adminv1.BoardResponse, error) {
	if p.mayView(p.readers.conf.Group) {
		return p.Page.Board(ctx, req)
	}

	groups, ok := region.New(p.readers.guard.Catalog(), p.mayView).Select(req.GetGroups())
	if !ok {
		return nil, p.checkSubtree()
	}
	r, err := p.Page.Board(ctx, &adminv1.BoardRequest{Groups: groups, Polling: req.GetPolling()})
	if err != nil {
		return nil, err
	}
	return limitToRegion(p, r), nil
}

// Conflicts implements web.Lists.
func (p limitedPage) Conflicts(ctx context.Context) (*adminv1.ConflictsResponse, error) {
	if err := p.checkSubtree(); err != nil {
		return nil, err
	}
	return p.Page.Conflicts(ctx)
}

// Deletions implements web.Lists.
func (p limitedPage) Deletions(ctx context.Context) (*adminv1.DeletionsResponse, error) {
	if err := p.checkSubtree(); err != nil {
		return nil, err
	}
	return p.Page.Deletions(ctx)
}

// Links returns the links of the groups that the person may view, and refuses a query for any other group. If
// no link remains, the query succeeds only for a person who may view this agent's group.
func (p limitedPage) Links(ctx context.Context, req *adminv1.LinksRequest) (*adminv1.LinksResponse, error) {
	if group := req.GetGroup(); group != "" {
		if err := p.checkGroup(group); err != nil {
			return nil, err
		}
	}

	r, err := p.Page.Links(ctx, req)
	if err != nil {
		return nil, err
	}

	visible := limitToRegion(p, r)
	if len(visible.GetLinks()) == 0 {
		return visible, p.checkEmptyAnswer()
	}
	return visible, nil
}

// limitToRegion returns a copy of an answer that contains only what the person may view.
func limitToRegion[T proto.Message](p limitedPage, answer T) T {
	return region.New(p.readers.guard.Catalog(), p.mayView).Limit(answer).(T)
}
