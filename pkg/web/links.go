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

// linksEvery is the time between two questions for links. Each one crosses the links that it is about.
const linksEvery = 30 * time.Second

// linksShared is how long an agent repeats an answer about links. A change shows only after that.
const linksShared = 5 * time.Second

// linker is a Fabric that also describes links.
type linker interface {
	Links(context.Context, *adminv1.LinksRequest) (*adminv1.LinksResponse, error)
}

// askLinks returns all links, or those of a group and below, with the last day of that group's link.
func askLinks(ctx context.Context, fabric Fabric, group string) (view.Links, error) {
	l, ok := fabric.(linker)
	if !ok {
		return view.Links{}, status.Error(codes.NotFound, "this server does not describe links")
	}
	r, err := l.Links(ctx, &adminv1.LinksRequest{Group: group, Day: group != ""})
	return view.LinksOf(r), err
}

// linkSource has a part for each link, and one for the rest of the document.
func linkSource(fabric Fabric, group string) source {
	return func(ctx context.Context, f *feed) error {
		doc, err := askLinks(ctx, fabric, group)
		if err != nil {
			return err
		}
		p := parts{}
		for _, l := range doc.Links {
			p.put("l/"+l.Group, l)
		}
		doc.Links = nil
		p.put("links", doc)
		if err := p.into(f); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
		case <-f.stale:
			return wait.For(ctx, linksShared)
		case <-time.After(linksEvery):
		}
		return ctx.Err()
	}
}
