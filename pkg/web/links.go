package web

import (
	"context"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// linksInterval is the time between two questions for links. Each one crosses the links that it is about.
const linksInterval = 30 * time.Second

// linksCacheTime is how long an agent repeats an answer about links. A change shows only after that.
const linksCacheTime = 5 * time.Second

// linksFabric is a Fabric that also describes links.
type linksFabric interface {
	Links(context.Context, *adminv1.LinksRequest) (*adminv1.LinksResponse, error)
}

// fetchLinks returns all links, or those of a group and below, with the last day of that group's link.
func fetchLinks(ctx context.Context, fabric Fabric, group string) (view.Links, error) {
	l, ok := fabric.(linksFabric)
	if !ok {
		return view.Links{}, status.Error(codes.NotFound, "this server does not describe links")
	}
	r, err := l.Links(ctx, &adminv1.LinksRequest{Group: group, Day: group != ""})
	return view.LinksOf(r), err
}

// linkSource has a part for each link, and one for the rest of the document.
func linkSource(fabric Fabric, group string) source {
	return func(ctx context.Context, f *feed) error {
		doc, err := fetchLinks(ctx, fabric, group)
		if err != nil {
			return err
		}
		p := parts{}
		for _, l := range doc.Links {
			p.put("l/"+l.Group, l)
		}
		doc.Links = nil
		p.put("links", doc)
		if err := p.storeIn(f); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
		case <-f.stale:
			return wait.For(ctx, linksCacheTime)
		case <-time.After(linksInterval):
		}
		return ctx.Err()
	}
}
