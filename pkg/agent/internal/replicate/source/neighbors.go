package source

import (
	"cmp"
	"context"
	"fmt"
	"hash/fnv"
	"io"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	transferv1 "github.com/fanout-io/fanout/proto/fanout/transfer/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/pkg/tree"
)

// Node is this site's view of its group and of the tree. *tree.Node implements it.
type Node interface {
	Catalog() *catalog.Snapshot
	Watch() (changed <-chan struct{}, stop func())
	// Roster returns the members and the parents that are connected now. Its field Root is the leader.
	Roster() tree.Roster
	// IsRoot reports whether this site is the leader of its group.
	IsRoot() bool
	// Tunnels returns the connections that child groups keep open to this site.
	Tunnels() []tree.Tunnel
	// Toward returns the tunnel that leads to a group below.
	Toward(group string) (tree.Tunnel, bool)
}

// Neighbors decides which other sites may be asked for content and in which order, and connects to them. It
// has no state of its own.
type Neighbors struct {
	Config *config.Config
	Env    *env.Env
	Node   Node
	// Names maps the catalog's names of repositories to the registry's. It is nil if they are the same.
	Names *rename.Map

	// Dial returns a client for the site at an address.
	Dial func(ctx context.Context, addr string) (transferv1.TransferServiceClient, error)
	// DialMore returns a client on the additional connection number n to that site. It may be nil.
	DialMore func(ctx context.Context, addr string, n int) (transferv1.TransferServiceClient, error)
}

// memberTimeout limits the time for asking the other members whether they have a blob. The connection itself
// would notice a dead member only much later.
const memberTimeout = 15 * time.Second

// Sources returns the sites to ask for a blob, the best first. A source with ReadThrough fetches the blob for
// this site, if necessary. A source with Upstream is outside the group.
//
// Only one member, the carrier, fetches from outside of the group, so that a blob crosses the link once. The
// other members ask the carrier, and each other. The carrier asks the members that already have the whole
// blob, and then the parent group. Headquarters has no parent, so its members only ask each other.
func (n *Neighbors) Sources(ctx context.Context, req transfer.Request) ([]transfer.Source, error) {
	roster := n.Node.Roster()
	rec, _ := n.Node.Catalog().Get(catalog.Ref{Repository: req.Repository, Tag: req.Tag})
	origin := rec.GetOrigin()
	members := n.memberSources(roster.Carrier, origin)

	if n.Config.Headquarters() {
		return n.headquartersSources(members, roster.Root)
	}
	if !roster.IsCarrier {
		if len(members) == 0 {
			return nil, fmt.Errorf("group %s: %w", n.Config.Group, causes.ErrNoMember)
		}
		return members, nil
	}
	return n.carrierSources(ctx, req, members, parentSources(roster.Parents, req, origin))
}

// memberSources returns the other members as sources. The carrier and the origin (the site at which the image was
// pushed) come first, since they are the most likely to have the blob.
func (n *Neighbors) memberSources(carrier, origin string) (members []transfer.Source) {
	for _, s := range n.otherMembers() {
		isCarrier := s.Site == carrier && !n.Config.Headquarters()
		s.ReadThrough = isCarrier
		if isCarrier || s.Site == origin {
			members = slices.Insert(members, 0, s)
		} else {
			members = append(members, s)
		}
	}
	return members
}

// headquartersSources is Sources for a member of headquarters.
func (n *Neighbors) headquartersSources(members []transfer.Source, leader string) ([]transfer.Source, error) {
	if len(members) > 0 {
		return leaderLast(members, leader), nil
	}
	if !n.hasOtherRegistry() {
		return nil, fmt.Errorf("group %s: %w", n.Config.Group, causes.ErrOnlyRegistry)
	}
	return nil, fmt.Errorf("group %s: %w", n.Config.Group, causes.ErrNoMember)
}

// carrierSources is Sources for the carrier. It returns the members that have the whole blob, and then the
// members of the parent group.
func (n *Neighbors) carrierSources(
	ctx context.Context, req transfer.Request, members, parents []transfer.Source,
) ([]transfer.Source, error) {
	if isDelta := req.Delta != (transfer.Delta{}); isDelta {
		members = nil // a delta is only requested from the parent group
	}

	ctx, cancel := context.WithTimeout(ctx, memberTimeout)
	defer cancel()
	membersWithBlob := n.withWholeBlob(ctx, req, members)
	if len(membersWithBlob)+len(parents) == 0 {
		return nil, fmt.Errorf("group %s: %w", n.Config.Group, causes.ErrNoParent)
	}
	return append(membersWithBlob, parents...), nil
}

// parentSources returns the members of the parent group as sources for a request. The origin, at which the image was
// pushed, comes first. The order of the others depends on the digest, so that different blobs come from different
// members.
func parentSources(parents []tree.Peer, req transfer.Request, origin string) []transfer.Source {
	if len(parents) == 0 {
		return nil
	}

	// A delta uses the digest of the layer that it rebuilds, so that it is requested from the member that offered it.
	hash := fnv.New32a()
	_, _ = io.WriteString(hash, cmp.Or(req.Delta.Target, req.Digest))
	start := int(hash.Sum32() % uint32(len(parents)))

	var sources []transfer.Source
	for i := range parents {
		parent := parents[(start+i)%len(parents)]
		source := transfer.Source{Site: parent.Site, Addr: parent.Addr, Upstream: true, ReadThrough: true}
		if parent.Site == origin {
			sources = slices.Insert(sources, 0, source)
		} else {
			sources = append(sources, source)
		}
	}
	return sources
}

// leaderLast moves the leader of headquarters to the end of members, and sets its ReadThrough. Only the leader
// has tunnels to the groups below, so it can get a blob from those groups if no other member has the blob.
func leaderLast(members []transfer.Source, leader string) []transfer.Source {
	i := slices.IndexFunc(members, func(s transfer.Source) bool { return s.Site == leader })
	if i < 0 {
		return members
	}
	s := members[i]
	s.ReadThrough = true
	return append(slices.Delete(members, i, i+1), s)
}

// withWholeBlob asks each of the sources, and returns the ones that have the complete blob now.
func (n *Neighbors) withWholeBlob(ctx context.Context, req transfer.Request, sources []transfer.Source) []transfer.Source {
	var whole []transfer.Source
	for _, s := range sources {
		client, err := n.DialTransfer(ctx, s.Addr)
		if err != nil {
			continue
		}

		resp, err := client.FindMissing(ctx, &transferv1.FindMissingRequest{
			Caller:  n.Caller(),
			Purpose: req.Purpose(),
			Digests: []string{req.Digest},
		})
		if err == nil && len(resp.GetMissing()) == 0 && len(resp.GetArriving()) == 0 {
			whole = append(whole, s)
		}
	}
	return whole
}

// Caller returns the identity that this site sends in its requests for content.
func (n *Neighbors) Caller() *transferv1.Caller {
	return &transferv1.Caller{Group: n.Config.Group, Site: n.Config.Site, ChecksBases: true}
}

// refOf returns the ref that a purpose names. A purpose identifies the record for which content is requested,
// and has the digest of the image or referrer in Root.
func refOf(p *transferv1.Purpose) catalog.Ref {
	return catalog.Ref{Repository: p.GetRepository(), Tag: p.GetTag()}
}

// requestOf returns the request for a digest that is needed for a purpose. Its Size is not set.
func requestOf(p *transferv1.Purpose, digest string) transfer.Request {
	return transfer.Request{
		Repository: p.GetRepository(),
		Tag:        p.GetTag(),
		Revision:   p.GetRevision(),
		Root:       p.GetRoot(),
		Digest:     digest,
	}
}

// DialTransfer returns a client for the site at an address. If the address begins with BelowScheme, the client
// uses the tunnel of that child group.
func (n *Neighbors) DialTransfer(ctx context.Context, addr string) (transferv1.TransferServiceClient, error) {
	group, isChild := strings.CutPrefix(addr, BelowScheme)
	if !isChild {
		return n.Dial(ctx, addr)
	}

	t, ok := n.Node.Toward(group)
	if !ok {
		return nil, fmt.Errorf("%w: group %s is no longer attached here", transfer.ErrUnavailable, group)
	}
	return transferv1.NewTransferServiceClient(t.Conn), nil
}

// dialMore returns a client on the additional connection number i. A child group has only its tunnel, so that
// is used instead.
func (n *Neighbors) dialMore(ctx context.Context, addr string, i int) (transferv1.TransferServiceClient, error) {
	if n.DialMore == nil || strings.HasPrefix(addr, BelowScheme) {
		return n.DialTransfer(ctx, addr)
	}
	return n.DialMore(ctx, addr, i)
}

// otherMembers returns the other members of this group as sources.
func (n *Neighbors) otherMembers() []transfer.Source {
	var members []transfer.Source
	for _, m := range n.Node.Roster().Members {
		if m.Site != n.Config.Site {
			members = append(members, transfer.Source{Site: m.Site, Addr: m.Addr})
		}
	}
	return members
}

// hasOtherRegistry reports whether another member has a registry, whether or not its agent runs.
func (n *Neighbors) hasOtherRegistry() bool {
	return slices.ContainsFunc(n.Node.Catalog().Members(), func(m *catalogv1.Member) bool {
		// A witness has the registry type "none".
		return m.GetSite() != n.Config.Site && m.GetRegistryType() != "none"
	})
}
