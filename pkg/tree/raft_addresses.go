package tree

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	"github.com/fanout-io/fanout/pkg/tree/internal/notify"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// maxReportedAddresses limits the addresses that an addressBook keeps from one member. Above the limit, the
// book forgets what that member has reported, and starts again.
const maxReportedAddresses = 4 * MaxMembers

// addressBook has the raft addresses of the servers of this group that may have moved, so that the address in
// raft's configuration is out of date. A wrong address does no harm, because a raft listener accepts only
// messages for its own server ID.
//
// A new address takes three steps. A member reports it (noteReported), locateMembers finds the server there
// (setFound), and the leader writes it to raft's configuration (storeAddresses).
type addressBook struct {
	// changed notifies when an address in reported changes.
	changed notify.Notifier

	mu sync.Mutex
	// found has the address at which each server answered last. A server without an entry is dialled at its
	// address in raft's configuration.
	found map[raft.ServerID]string
	// reported has the addresses that other members have reported, by member and then by site.
	reported map[string]map[string]string
}

// address returns the address to dial for a server. stored is the server's address in raft's configuration.
func (b *addressBook) address(id raft.ServerID, stored string) string {
	b.mu.Lock()
	defer b.mu.Unlock()
	if addr, ok := b.found[id]; ok {
		return addr
	}
	return stored
}

// setFound records the address at which a server answers. An empty addr removes the entry: either the server
// answers nowhere, or there was no reason to search for it.
func (b *addressBook) setFound(id raft.ServerID, addr string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if addr == "" {
		delete(b.found, id)
		return
	}
	if b.found == nil {
		b.found = map[raft.ServerID]string{}
	}
	b.found[id] = addr
}

// noteReported records the raft addresses that a member has reported. addrs is keyed by site.
func (b *addressBook) noteReported(member string, addrs map[string]string) {
	b.mu.Lock()
	defer b.mu.Unlock()

	if b.reported == nil {
		b.reported = map[string]map[string]string{}
	}
	if b.reported[member] == nil || len(b.reported[member]) > maxReportedAddresses {
		b.reported[member] = map[string]string{}
	}

	for site, addr := range addrs {
		isNew := addr != "" && addr != b.reported[member][site]
		if isNew && message.ValidText(site, addr) {
			b.reported[member][site] = addr
			b.changed.Notify()
		}
	}
}

// reportedFor returns the addresses that members have reported for a site, beginning with the site's own
// report. The result may contain duplicates and empty strings.
func (b *addressBook) reportedFor(site string) []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	out := []string{b.reported[site][site]}
	for _, member := range slices.Sorted(maps.Keys(b.reported)) {
		out = append(out, b.reported[member][site])
	}
	return out
}

// addressOf returns the current raft address of a server, as far as this member knows it.
func (n *Node) addressOf(s raft.Server) string {
	if s.ID == n.id {
		return n.cfg.RaftAdvertise
	}
	return n.raftAddresses.address(s.ID, string(s.Address))
}

// locateMembers searches for the servers that may have moved, and records in the address book where they
// answer. It searches at intervals and whenever a member reports a new address, until ctx ends.
func (n *Node) locateMembers(ctx context.Context, r *raft.Raft) {
	changed, stop := n.raftAddresses.changed.Watch()
	defer stop()
	tick := time.NewTicker(2 * n.cfg.Timeouts.Stream)
	defer tick.Stop()

	for {
		var wg sync.WaitGroup
		for _, s := range r.GetConfiguration().Configuration().Servers {
			if s.ID != n.id {
				wg.Go(func() { n.raftAddresses.setFound(s.ID, n.locate(ctx, s)) })
			}
		}
		wg.Wait()

		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-changed:
		}
	}
}

// locate returns the address at which the site of a server answers. It returns "" if the site answers nowhere,
// or if there is no reason to search for it.
func (n *Node) locate(ctx context.Context, server raft.Server) string {
	site, _ := splitID(server.ID)
	candidates := n.candidateAddresses(server, site)
	// If all sources agree on one address, the server has not moved.
	if len(candidates) < 2 {
		return ""
	}

	for _, addr := range candidates {
		if identity := n.probe(ctx, addr, site); identity != nil {
			return n.preferAdvertised(ctx, site, addr, identity)
		}
	}
	return ""
}

// candidateAddresses returns all distinct addresses that this member knows for a server of site. The address in
// raft's configuration comes first, so that a copy of a server does not replace an original that still runs.
func (n *Node) candidateAddresses(server raft.Server, site string) []string {
	all := []string{
		string(server.Address),
		n.addressOf(server),
		n.cfg.Members[site],
		n.Catalog().Member(site).GetRaftAddress(),
	}
	all = append(all, n.raftAddresses.reportedFor(site)...)

	var candidates []string
	for _, addr := range all {
		if addr != "" && !slices.Contains(candidates, addr) {
			candidates = append(candidates, addr)
		}
	}
	return candidates
}

// preferAdvertised returns the address that a site advertises, if the same process answers there as at addr.
// Otherwise it returns addr. identity is the answer from addr. An agent that listens on several addresses may
// still answer at one that it no longer advertises.
func (n *Node) preferAdvertised(ctx context.Context, site, addr string, identity *treev1.IdentifyResponse) string {
	// Founding has the addresses of all members, as the answering agent's own configuration lists them.
	advertised := identity.GetFounding()[site]
	if advertised == addr || advertised == "" || isWildcard(advertised) {
		return addr
	}

	// Run is a random ID of the agent's process.
	advertisedIdentity := n.probe(ctx, advertised, site)
	if advertisedIdentity != nil && advertisedIdentity.GetRun() == identity.GetRun() {
		return advertised
	}
	return addr
}

// isWildcard reports whether an address names no particular host, such as 0.0.0.0:7000 or :7000. That is also
// so for an empty or malformed address.
func isWildcard(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	return host == "" || net.ParseIP(host).IsUnspecified()
}

// probe returns the identity of a site at a raft address. It returns nil if the site does not answer there
// within a short time.
func (n *Node) probe(ctx context.Context, addr, site string) *treev1.IdentifyResponse {
	ctx, cancel := context.WithTimeout(ctx, min(n.cfg.Timeouts.memberSilence(), n.cfg.Timeouts.Call/2))
	defer cancel()
	id, _ := n.identifyAt(ctx, addr, site)
	return id
}

// callerRaftAddress returns the raft address that the sender of a hello advertises. A hello is the first message
// of a raft connection. An older agent sends the address only in a request to join.
func callerRaftAddress(hello *treev1.RaftHello) string {
	return cmp.Or(hello.GetRaftAddress(), hello.GetJoin().GetMember().GetRaftAddress())
}

// storeAddresses writes the current addresses of the servers to raft's configuration. No server's vote changes.
func (l *leadership) storeAddresses() error {
	// Without the lock, a server that was just removed could be added again.
	unlock, err := l.lockMembers(l.ctx)
	if err != nil {
		return err
	}
	defer unlock()

	servers, err := l.servers()
	if err != nil {
		return err
	}
	// The copy is updated after each change, so that distinctAddress sees the addresses that are now taken.
	servers = slices.Clone(servers)

	for i, server := range servers {
		addr := distinctAddress(l.node.addressOf(server), server.ID, servers)
		if addr == server.Address {
			continue
		}

		// For a server that has a vote, AddNonvoter changes only the address.
		const anyConfiguration = 0 // raft makes the change whatever the index of its current configuration is
		if err := l.raft.AddNonvoter(server.ID, addr, anyConfiguration, l.node.cfg.Timeouts.Call).Error(); err != nil {
			return fmt.Errorf("server %s: %w", server.ID, err)
		}
		servers[i].Address = addr
		site, _ := splitID(server.ID)
		l.node.log.Info("a member has a new address", "member", site, "address", string(addr))
	}
	return nil
}

// distinctAddress spells the address of the server id so that no other server has the same string. Raft refuses
// two servers with one address, which happens when two servers swap theirs. So it puts zeros before the port:
// host:07000 is the same address as host:7000.
func distinctAddress(addr string, id raft.ServerID, servers []raft.Server) raft.ServerAddress {
	taken := map[string]bool{}
	for _, s := range servers {
		if s.ID != id {
			taken[string(s.Address)] = true
		}
	}

	for taken[addr] {
		host, port, _ := net.SplitHostPort(addr)
		addr = net.JoinHostPort(host, "0"+port)
	}
	return raft.ServerAddress(addr)
}
