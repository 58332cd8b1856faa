package tree

import (
	"context"
	"maps"
	"sync"

	"github.com/hashicorp/raft"

	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// unknownCallers remembers the sites that send raft messages to this member in the name of its group, although
// this member does not know them. This member may know none of today's members, if it has lost its data or was
// away while the others were replaced. But their leader still calls it, so the callers lead this member back
// to its group.
//
// A caller gets no rights by calling. This member only asks the caller for its identity, and uses the answer
// if the answer names a leader (in the field RootRaftAddress).
type unknownCallers struct {
	mu    sync.Mutex
	addrs map[string]string // raft addresses by site
}

// noteCaller records the sender of a hello that opens a raft connection, if the sender is an authorized site
// of this group that this member does not know.
func (n *Node) noteCaller(ctx context.Context, hello *treev1.RaftHello) {
	if !n.isFromUnknownCaller(ctx, hello) {
		return
	}

	c := &n.callers
	c.mu.Lock()
	defer c.mu.Unlock()
	// A full map starts again empty, so that it stays small. A caller that still runs will call again.
	if c.addrs == nil || len(c.addrs) >= MaxMembers {
		c.addrs = map[string]string{}
	}
	c.addrs[hello.GetSite()] = hello.GetRaftAddress()
}

// isFromUnknownCaller reports whether the sender of a hello belongs in unknownCallers.
func (n *Node) isFromUnknownCaller(ctx context.Context, hello *treev1.RaftHello) bool {
	calledSite, _ := splitID(raft.ServerID(hello.GetChannel().GetTo()))
	if hello.GetGroup() != n.cfg.Group || calledSite != n.cfg.Site {
		return false // the call is for another group or site
	}

	// A standby is a member that never votes. If this site is called as one, but is configured as a group of its
	// own, it has become headquarters since. It must not be led back to its former group.
	isCalledAsStandby := hello.GetChannel().GetNonvoter()
	if isCalledAsStandby && len(n.cfg.Members) == 1 {
		return false
	}

	site, addr := hello.GetSite(), hello.GetRaftAddress()
	if site == "" || addr == "" || !message.ValidText(site, addr) {
		return false
	}
	if n.isMemberSite(site) || n.Catalog().Member(site).GetRemoved() {
		return false // the caller is known, as a member or as a former member
	}
	return n.cfg.AuthorizePeer(ctx, n.cfg.Group, site) == nil
}

// askCallers asks the unknown callers for their identities, and returns the answers that name a leader, by
// site. It forgets the other callers, and those that were removed from the group.
func (n *Node) askCallers(ctx context.Context) map[string]*treev1.IdentifyResponse {
	c := &n.callers
	c.mu.Lock()
	addrs := maps.Clone(c.addrs)
	c.mu.Unlock()

	answers := map[string]*treev1.IdentifyResponse{}
	for site, addr := range addrs {
		identity := n.probe(ctx, addr, site)
		namesLeader := identity.GetRootRaftAddress() != "" // false if the caller has not answered
		if namesLeader && !n.Catalog().Member(site).GetRemoved() {
			answers[site] = identity
			continue
		}
		c.mu.Lock()
		delete(c.addrs, site)
		c.mu.Unlock()
	}
	return answers
}
