package source

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"golang.org/x/sync/errgroup"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/transport/liveness"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Content usually travels down the tree. This file lets a parent get lost content back from a site below. The
// parent asks through a tunnel, which is the connection that the child keeps open to the parent.
//
// A request goes down only if no site in the group, or above it, has the content. The sites below offer only
// complete blobs, and never send such a request up again. So no two sites wait for each other.

const (
	// BelowScheme is the prefix of the address of a child group that is reached through its tunnel.
	BelowScheme = "below:"
	// findTimeout limits the search for a site that has a blob.
	findTimeout = liveness.Timeout / 2
	// maxParallelChildren is how many children are asked at the same time.
	maxParallelChildren = 8
)

// ChildrenWith returns the connected child groups that request a repository from this group, and so may have
// its content. It returns them as sources, in a random order.
func (n *Neighbors) ChildrenWith(repository string) []transfer.Source {
	snap := n.Node.Catalog()
	var children []transfer.Source
	for _, tunnel := range n.Node.Tunnels() {
		if g, ok := snap.Group(tunnel.Group); ok && catalog.MatchScope(g.GetDemand(), repository) {
			// Upstream marks any source outside this group, even one below it.
			children = append(children, transfer.Source{Site: tunnel.Site, Addr: BelowScheme + tunnel.Group, Upstream: true})
		}
	}

	n.Env.Rand.Shuffle(len(children), func(i, j int) { children[i], children[j] = children[j], children[i] })
	return children
}

// FindBelow returns children that can serve a complete blob, from their own group or from a group below them.
// It stops the search when it has found two. If it finds none, the error is nil, unless the site at which the
// image was pushed is not connected: see checkOrigin.
//
// It implements transfer.FetcherConfig.Resort: the fetcher calls it when no other source has the blob.
func (n *Neighbors) FindBelow(ctx context.Context, req transfer.Request) ([]transfer.Source, error) {
	ctx, cancel := context.WithTimeout(ctx, findTimeout)
	defer cancel()

	var mu sync.Mutex
	var found []transfer.Source
	var group errgroup.Group
	group.SetLimit(maxParallelChildren)
	for _, child := range n.ChildrenWith(req.Repository) {
		if ctx.Err() != nil {
			break
		}
		group.Go(func() error {
			hasBlob := len(n.withWholeBlob(ctx, req, []transfer.Source{child})) > 0
			if !hasBlob {
				return nil
			}

			mu.Lock()
			defer mu.Unlock()
			found = append(found, child)
			if len(found) > 1 {
				cancel() // two are enough
			}
			return nil
		})
	}
	_ = group.Wait()

	if len(found) == 0 {
		return nil, n.checkOrigin(catalog.Ref{Repository: req.Repository, Tag: req.Tag})
	}
	return found, nil
}

// checkOrigin returns a *transfer.SilentError if the ref's origin is a member of this group, and is not
// connected now. The origin is the site at which the image was pushed. It may be the only site with the
// content, so the content must not count as lost. While the group has no leader, checkOrigin returns nil.
func (n *Neighbors) checkOrigin(ref catalog.Ref) error {
	rec, ok := n.Node.Catalog().Get(ref)
	roster := n.Node.Roster()
	origin := rec.GetOrigin()
	isOtherSite := origin != "" && origin != n.Config.Site
	hasLeader := roster.Root != ""
	if !ok || !hasLeader || !isOtherSite {
		return nil
	}

	if slices.ContainsFunc(roster.Members, func(m tree.Peer) bool { return m.Site == origin }) {
		return nil // it is connected
	}
	isMember := func(m *catalogv1.Member) bool { return m.GetSite() == origin }
	if !slices.ContainsFunc(n.Node.Catalog().Members(), isMember) {
		return nil // it belongs to another group, or was removed
	}
	return &transfer.SilentError{Site: origin}
}

// FindNearby serves a caller from a group above. It finds a site in this group, or below it, that has the complete
// blob, and returns a client for that site. It implements transfer.ServerConfig.Near.
//
// purpose names the record and the image for which the blob is requested. FindNearby also returns the purpose to
// send to the site that it has found.
func (n *Neighbors) FindNearby(
	ctx context.Context, purpose *transferv1.Purpose, digest string,
) (transferv1.TransferServiceClient, *transferv1.Purpose, error) {
	purpose = n.withKnownRevision(purpose)
	req := requestOf(purpose, digest)
	sources := n.withWholeBlob(ctx, req, n.otherMembers())
	if len(sources) == 0 {
		sources, _ = n.FindBelow(ctx, req) // An error comes without sources, and so ends as "not found".
	}

	for _, s := range sources {
		if client, err := n.DialTransfer(ctx, s.Addr); err == nil {
			return client, purpose, nil
		}
	}
	return nil, nil, fmt.Errorf("%w: no site of %s, or below it, has %s", transfer.ErrNotFound, n.Config.Group, digest)
}

// withKnownRevision returns a copy of a purpose from a group above. The copy's revision is capped at the
// revision of this group's record, because the member that is asked would wait for a newer revision.
func (n *Neighbors) withKnownRevision(p *transferv1.Purpose) *transferv1.Purpose {
	rec, _ := n.Node.Catalog().Get(refOf(p))
	return &transferv1.Purpose{
		Repository: p.GetRepository(),
		Tag:        p.GetTag(),
		Root:       p.GetRoot(),
		Revision:   min(p.GetRevision(), rec.GetRevision()),
	}
}
