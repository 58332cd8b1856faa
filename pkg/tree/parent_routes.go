package tree

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/transport/known"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	"github.com/fanout-io/fanout/pkg/tree/internal/notify"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// maxSearchPauseFactor times Timeouts.Probe is the longest pause between two searches for a member without a
// route.
const maxSearchPauseFactor = 20

// parentRoutes finds a route to each member of the parent group, for the duration of one stream. A route is an
// address at which this group reaches the member. It may differ from the address that the member advertises,
// which may be private: behind NAT, a forwarded port or a load balancer. The members with a route become the
// group's sources of content.
type parentRoutes struct {
	client *attachClient
	// group is the path of the parent group.
	group string
	// role says whether that group is the real parent, or a fallback parent that is used while the real one is
	// down.
	role known.Role
	// gateway is the member at the other end of the stream's connection, with the address that was dialled.
	gateway Peer
	// configured are the addresses that the configuration has for this role.
	configured []string
	// isOtherHeadquarters is set if the parent is a headquarters that this group does not follow, such as one
	// that was restored from a backup. Its addresses are then not stored, because they would replace the
	// addresses of the group's own headquarters.
	isOtherHeadquarters bool

	// members is the parent's last report of its members, and changed notifies run of a new report.
	members atomic.Pointer[treev1.Parents]
	changed notify.Notifier
}

// setMembers stores the members that the parent reports, and wakes run. It also records the route to the gateway
// and the parent's addresses in Node.known.
func (p *parentRoutes) setMembers(members *treev1.Parents) {
	p.members.Store(members)
	n := p.client.leader.node
	n.known.NoteRoute(p.gateway.Addr, p.advertisedAddr(p.gateway.Site))
	if !p.isOtherHeadquarters {
		n.learnFromParent(p.role, members)
	}
	p.changed.Notify()
}

// advertisedAddr returns the address that a member advertises, or "" if the parent has not listed the member.
func (p *parentRoutes) advertisedAddr(site string) string {
	for _, m := range p.members.Load().GetMembers() {
		if m.GetSite() == site {
			return m.GetFabricAddress()
		}
	}
	return ""
}

// run keeps the group's sources of content up to date until ctx ends. While a member has no route, it repeats
// the search with growing pauses.
func (p *parentRoutes) run(ctx context.Context) {
	changed, stop := p.changed.Watch()
	defer stop()
	node := p.client.leader.node
	pauses := node.backoff(maxSearchPauseFactor * node.cfg.Timeouts.Probe)

	// found has the routes from the last search, by site.
	var found map[string]string
	for {
		// A search may take long, so first publish the routes that are known without it.
		members := p.members.Load().GetMembers()
		p.publishSources(members, found)

		var retry <-chan time.Time // stays nil, and never fires, unless the search must be repeated
		if p.needsSearch(members) {
			found = p.search(ctx, members)
			if ctx.Err() != nil {
				return
			}
			p.publishSources(members, found)
			if !p.hasFoundAll(members, found) {
				retry = time.After(pauses.nextPause())
			}
		}

		select {
		case <-ctx.Done():
			return
		case <-changed:
			pauses.reset()
		case <-retry:
		}
	}
}

// needsSearch reports whether some member has no obvious route.
func (p *parentRoutes) needsSearch(members []*treev1.ParentMember) bool {
	for _, m := range members {
		if !p.hasObviousRoute(m) {
			return true
		}
	}
	return false
}

// hasFoundAll reports whether a search has found every member. The gateway need not be found, because the
// stream already has a route to it.
func (p *parentRoutes) hasFoundAll(members []*treev1.ParentMember, found map[string]string) bool {
	for _, m := range members {
		if m.GetSite() != p.gateway.Site && found[m.GetSite()] == "" {
			return false
		}
	}
	return true
}

// isDirect reports whether this group reaches the gateway at the address that the gateway advertises. The
// advertised addresses of the other members then probably work too.
func (p *parentRoutes) isDirect() bool { return p.advertisedAddr(p.gateway.Site) == p.gateway.Addr }

// hasObviousRoute reports whether the route to a member is known without a search. That is so in two cases:
//   - The member is the gateway.
//   - The member's advertised address is configured, and advertised addresses probably work (isDirect).
func (p *parentRoutes) hasObviousRoute(m *treev1.ParentMember) bool {
	if m.GetSite() == p.gateway.Site {
		return true
	}
	return p.isDirect() && slices.Contains(p.configured, m.GetFabricAddress())
}

// search asks the agent at each configured and advertised address for its identity. It returns an address for
// each site of the parent group that has answered. If a site answers at several addresses, a configured one is
// preferred.
func (p *parentRoutes) search(ctx context.Context, members []*treev1.ParentMember) map[string]string {
	addrs := slices.Clone(p.configured)
	for _, m := range members {
		addr := m.GetFabricAddress()
		if m.GetSite() != p.gateway.Site && !slices.Contains(addrs, addr) && !isWildcard(addr) {
			addrs = append(addrs, addr)
		}
	}

	answers := make([]*treev1.IdentifyResponse, len(addrs))
	var wg sync.WaitGroup
	for i, addr := range addrs {
		wg.Go(func() { answers[i] = p.client.identify(ctx, addr, p.client.leader.node.cfg.Timeouts.Call) })
	}
	wg.Wait()

	found := map[string]string{}
	for i, id := range answers {
		if id.GetGroup() == p.group && found[id.GetSite()] == "" {
			found[id.GetSite()] = addrs[i]
		}
	}
	return found
}

// publishSources makes the members of the parent group the sources of content, each with its route as its
// address. found is the result of the last search.
func (p *parentRoutes) publishSources(members []*treev1.ParentMember, found map[string]string) {
	var sources []*treev1.ParentMember
	for _, m := range members {
		if addr, ok := p.routeTo(m, found); ok {
			source := proto.CloneOf(m)
			source.FabricAddress = addr
			sources = append(sources, source)
		}
	}

	// If no listed member has a route, use the gateway as the source. It passes content on even if it has no
	// registry itself. So it is marked as Well, which normally means that a member's registry works.
	if len(sources) == 0 && len(members) > 0 {
		sources = append(sources, &treev1.ParentMember{
			Site:          p.gateway.Site,
			FabricAddress: p.gateway.Addr,
			Well:          true,
		})
	}
	p.client.update(func() { p.client.members = sources })
}

// routeTo returns the best known route to a member. It returns false if no address is likely to work.
func (p *parentRoutes) routeTo(m *treev1.ParentMember, found map[string]string) (addr string, ok bool) {
	switch {
	case m.Site == p.gateway.Site:
		return p.gateway.Addr, true
	case p.hasObviousRoute(m):
		return m.FabricAddress, true
	case found[m.Site] != "":
		return found[m.Site], true
	case p.isDirect():
		// The member was not found, but its advertised address probably works.
		return m.FabricAddress, true
	}
	return "", false
}

// identify returns the identity of the agent at a fabric address, or nil if no agent answers in time. If the
// agent belongs to a group above, it also records in Node.known to which member the address leads.
func (a *attachClient) identify(ctx context.Context, addr string, timeout time.Duration) *treev1.IdentifyResponse {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	id := a.leader.node.identifyPeer(ctx, addr, &treev1.IdentifyRequest{})
	if grouppath.Below(a.leader.node.cfg.Group, id.GetGroup()) && message.ValidText(id.GetFabricAddress()) {
		a.leader.node.known.NoteRoute(addr, id.GetFabricAddress())
	}
	return id
}
