package admin

import (
	"context"

	"google.golang.org/grpc"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	webpage "github.com/fanout-io/fanout/pkg/web"
)

// Page lets the web page call the admin service within the process, without a connection. The page may read
// whatever a local user of this machine may read, but it can't change anything.
type Page struct{ Server *Server }

var _ webpage.Fabric = Page{}

// localStream is the server stream of a call within the process. It passes each message to a function.
type localStream[T any] struct {
	// ServerStream is always nil. It only completes the interface, since the handlers call none of its methods
	// other than Context.
	grpc.ServerStream

	ctx  context.Context
	send func(*T) error
}

func (s localStream[T]) Context() context.Context { return s.ctx }
func (s localStream[T]) Send(m *T) error          { return s.send(m) }

// Tree implements web.Fabric.
func (p Page) Tree(ctx context.Context, req *adminv1.TreeRequest, send func(*adminv1.TreeResponse) error) error {
	return p.Server.Tree(req, localStream[adminv1.TreeResponse]{ctx: ctx, send: send})
}

// Where implements web.Fabric. It first resolves names that a person may have pasted, such as a ref with a
// registry host.
func (p Page) Where(ctx context.Context, req *adminv1.WhereRequest, send func(*adminv1.WhereResponse) error) error {
	if err := p.Server.StatusHandlers.Overview.ResolveNames(req); err != nil {
		return err
	}
	return p.Server.Where(req, localStream[adminv1.WhereResponse]{ctx: ctx, send: send})
}

// Pending implements web.Fabric.
func (p Page) Pending(
	ctx context.Context, req *adminv1.PendingRequest, send func(*adminv1.PendingResponse) error,
) error {
	return p.Server.Pending(req, localStream[adminv1.PendingResponse]{ctx: ctx, send: send})
}

// Rollouts implements web.Fabric.
func (p Page) Rollouts(
	ctx context.Context, req *adminv1.RolloutsRequest, send func(*adminv1.RolloutsResponse) error,
) error {
	return p.Server.Rollouts(req, localStream[adminv1.RolloutsResponse]{ctx: ctx, send: send})
}

// Why implements web.Fabric. Like Where, it first resolves pasted names.
func (p Page) Why(ctx context.Context, req *adminv1.WhyRequest) (*adminv1.WhyResponse, error) {
	if err := p.Server.StatusHandlers.Overview.ResolveNames(req); err != nil {
		return nil, err
	}
	return p.Server.Why(ctx, req)
}

// Images implements web.Lists.
func (p Page) Images(
	ctx context.Context, req *adminv1.ImagesRequest, send func(*adminv1.ImagesResponse) error,
) error {
	return p.Server.Images(req, localStream[adminv1.ImagesResponse]{ctx: ctx, send: send})
}

// Events implements web.Lists.
func (p Page) Events(
	ctx context.Context, req *adminv1.EventsRequest, send func(*adminv1.EventsResponse) error,
) error {
	return p.Server.Events(req, localStream[adminv1.EventsResponse]{ctx: ctx, send: send})
}

// Episodes returns the data for the page that displays the history of problems.
func (p Page) Episodes(ctx context.Context, req *adminv1.EpisodesRequest) (*adminv1.EpisodesResponse, error) {
	return p.Server.Episodes(ctx, req)
}

// Board returns the data for the page that displays the versions.
func (p Page) Board(ctx context.Context, req *adminv1.BoardRequest) (*adminv1.BoardResponse, error) {
	return p.Server.Board(ctx, req)
}

// Conflicts implements web.Lists.
func (p Page) Conflicts(ctx context.Context) (*adminv1.ConflictsResponse, error) {
	return p.Server.Conflicts(ctx, &adminv1.ConflictsRequest{})
}

// Deletions implements web.Lists.
func (p Page) Deletions(ctx context.Context) (*adminv1.DeletionsResponse, error) {
	// Below headquarters, the only deletions are those of a pending subscription, which the tree already displays.
	if err := p.Server.CatalogHandlers.requireHeadquarters("ask for deletions"); err != nil {
		return nil, err
	}
	return p.Server.Deletions(ctx, &adminv1.DeletionsRequest{})
}

// Links returns the data for the page that displays the links.
func (p Page) Links(ctx context.Context, req *adminv1.LinksRequest) (*adminv1.LinksResponse, error) {
	return p.Server.Links(ctx, req)
}

// Version implements web.Lists.
func (p Page) Version(ctx context.Context) (*adminv1.VersionResponse, error) {
	return p.Server.Version(ctx, &adminv1.VersionRequest{})
}
