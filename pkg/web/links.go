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

// linksInterval is the time between two requests for the state of links, which are the network connections
// between groups. It is long because each request itself travels over the links that it asks about.
const linksInterval = 30 * time.Second

// linksCacheTime is how long an agent reuses its response about links. A change becomes visible only after
// this time.
const linksCacheTime = 5 * time.Second

// linksFabric is an optional interface of a Fabric that can also describe links.
type linksFabric interface {
	Links(context.Context, *adminv1.LinksRequest) (*adminv1.LinksResponse, error)
}

// fetchLinks returns all links if group is empty. Otherwise it returns the links of that group and the groups
// below it, together with the history of the last day for the group's own link.
func fetchLinks(ctx context.Context, fabric Fabric, group string) (view.Links, error) {
	l, ok := fabric.(linksFabric)
	if !ok {
		return view.Links{}, status.Error(codes.NotFound, "this server does not describe links")
	}
	r, err := l.Links(ctx, &adminv1.LinksRequest{Group: group, Day: group != ""})
	return view.LinksOf(r), err
}

// linkSource returns the source of the feeds "links" and "links:GROUP". The feed has a part for each link, and
// a part for the rest of the document. A feed is a document that clients watch, and they get only the parts that
// have changed. Each call of the source polls once, and the hub calls it again after it has returned.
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

		// Wait before the next request.
		select {
		case <-ctx.Done():
		case <-f.stale:
			// A person has changed something on the page. Wait only until the agent's cached response has expired.
			return wait.For(ctx, linksCacheTime)
		case <-time.After(linksInterval):
		}
		return ctx.Err()
	}
}
