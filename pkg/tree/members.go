package tree

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/hashicorp/raft"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file lets an operator add and remove members. A group has two lists of them:
//
//   - The catalog has a member for each site that may join, and a mark for each site that was removed.
//   - Raft's configuration has a server for each agent that has joined. Its ID consists of the site and the
//     incarnation, the random ID of the agent's data directory.
//
// The catalog always changes first, and raft's configuration follows.

// AddMember allows a site to join the group. addr is the site's raft address. From then on, the leader adds
// the site's agent to raft when the agent asks to join. The call may be repeated.
//
// It returns ErrNotRoot if this member is not the leader. If the site can't be added, it returns ErrRefused or
// catalog.ErrInvalid, with the reason.
func (n *Node) AddMember(ctx context.Context, actor, site, addr string) (*catalogv1.Member, error) {
	leader := n.leadership.Load()
	if leader == nil {
		return nil, ErrNotRoot
	}
	if host, port, err := net.SplitHostPort(addr); err != nil || host == "" || port == "" {
		return nil, fmt.Errorf("%w: raft address %q: write HOST:PORT", catalog.ErrInvalid, addr)
	}

	unlock, err := leader.lockMembers(ctx)
	if err != nil {
		return nil, err
	}
	defer unlock()
	servers, err := leader.servers()
	if err != nil {
		return nil, err
	}

	snap := n.Catalog()
	members := leader.currentMembers(snap, servers)
	if existing := members[site]; existing != nil && existing.RaftAddress == addr {
		return existing, nil // the call is a repetition
	}
	if err := leader.checkAddition(snap, members, site, addr); err != nil {
		return nil, err
	}

	m := &catalogv1.Member{Site: site, RaftAddress: addr}
	if err := leader.setMember(ctx, actor, m); err != nil {
		return nil, fmt.Errorf("adding %s: %w", site, err)
	}
	n.log.Info("a site is allowed to join the group", "member", site, "address", addr, "actor", actor)
	return m, nil
}

// checkAddition returns an error if a site can't be added to the current members with a raft address.
func (l *leadership) checkAddition(
	snap *catalog.Snapshot, members map[string]*catalogv1.Member, site, addr string,
) error {
	if m := members[site]; m != nil {
		return refused("site %s is a member of %s at %s. If its agent moved, start it with its new "+
			"raft.advertise; if it never joined, remove it first",
			site, l.node.cfg.Group, m.RaftAddress)
	}

	for name, m := range members {
		if m.RaftAddress == addr {
			return refused("raft address %s is that of site %s", addr, name)
		}
	}
	for g := range snap.Groups() {
		for _, s := range g.Sites {
			if s.Site == site {
				return refused("site %s already exists in group %s, and names are unique", site, g.Path)
			}
		}
	}
	if len(members) >= MaxMembers {
		return refused("group %s has %d members, which is the maximum: remove one first", l.node.cfg.Group,
			len(members))
	}
	return nil
}

// currentMembers merges the catalog's members and raft's servers into one list, by site.
func (l *leadership) currentMembers(snap *catalog.Snapshot, servers []raft.Server) map[string]*catalogv1.Member {
	members := map[string]*catalogv1.Member{}
	for _, m := range snap.Members() {
		members[m.Site] = m
	}

	// Where both lists have a site, raft's server wins, because raft has the current address.
	for _, s := range servers {
		name, incarnation := splitID(s.ID)
		if snap.Member(name).GetRemoved() {
			continue // it is being removed
		}
		m := &catalogv1.Member{Site: name, Incarnation: incarnation, RaftAddress: l.node.addressOf(s)}
		if stored := members[name]; stored != nil {
			m.FabricAddress = stored.FabricAddress
			m.RegistryType = stored.RegistryType
			m.Shared = stored.Shared
		}
		members[name] = m
	}
	return members
}

// RemoveMember removes a site from the group. The site stays marked as removed until AddMember adds it again.
// The call may be repeated.
//
// It returns ErrNotRoot if this member is not the leader. The leader does not remove itself: it transfers its
// leadership and returns ErrNotRoot, so that the caller asks the next leader. It returns ErrNotMember if there
// is no such site, and ErrRefused with the reason if the group needs the site.
func (n *Node) RemoveMember(ctx context.Context, actor, site string) error {
	leader := n.leadership.Load()
	if leader == nil {
		return ErrNotRoot
	}

	unlock, err := leader.lockMembers(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	servers, err := leader.servers()
	if err != nil {
		return err
	}

	entry := n.Catalog().Member(site)
	server, hasJoined := firstServerOf(servers, site)
	if !hasJoined && entry == nil {
		return notMember(site, n.cfg.Group)
	}
	if hasJoined {
		if err := leader.checkRemoval(ctx, servers, site); err != nil {
			return err
		}
		if site == n.cfg.Site {
			if err := leader.transferAway(ctx, servers); err != nil {
				return err
			}
			return fmt.Errorf("%w: leadership was transferred, and the next root removes %s", ErrNotRoot, site)
		}
	}

	if !entry.GetRemoved() {
		removed := n.removalMark(site, entry)
		if hasJoined {
			_, removed.Incarnation = splitID(server.ID)
			removed.RaftAddress = string(server.Address)
		}

		// The mark in the catalog comes before the change in raft. From now on no leader adds the site again,
		// and any leader completes the removal.
		if err := leader.setMember(ctx, actor, removed); err != nil {
			return fmt.Errorf("removing %s: %w", site, err)
		}
		n.log.Info("removed a site from the group", "member", site, "actor", actor)
	}

	return leader.removeServers(site)
}

// firstServerOf returns the first of the servers that belongs to a site, and reports whether there is one.
func firstServerOf(servers []raft.Server, site string) (raft.Server, bool) {
	for _, s := range servers {
		if isServerOf(s, site) {
			return s, true
		}
	}
	return raft.Server{}, false
}

// removalMark returns the entry for the catalog that marks a site as removed. entry is the site's current entry,
// and may be nil.
func (n *Node) removalMark(site string, entry *catalogv1.Member) *catalogv1.Member {
	return &catalogv1.Member{
		Site:          site,
		RaftAddress:   entry.GetRaftAddress(),
		FabricAddress: entry.GetFabricAddress(),
		RegistryType:  entry.GetRegistryType(),
		Removed:       true,
		RemovedAt:     timestamppb.New(n.cfg.Env.Now()),
		// Shared names the storage that the site's registry shares with others. It is kept, because the records
		// that the site has published came from that storage.
		Shared: entry.GetShared(),
	}
}

// checkRemoval returns an error if the group could not commit changes without a site. That is so if no other
// voter would be left, or if the site is a voter and no majority of the other voters answers.
func (l *leadership) checkRemoval(ctx context.Context, servers []raft.Server, site string) error {
	var otherVoters []raft.Server
	isVoter := false
	for _, s := range servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		if isServerOf(s, site) {
			isVoter = true
		} else {
			otherVoters = append(otherVoters, s)
		}
	}

	if len(otherVoters) == 0 {
		return refused("%s is the last member of %s with a vote, and the catalog would be lost: add another "+
			"member first, or stop the agent to end the group", site, l.node.cfg.Group)
	}
	if !isVoter {
		return nil
	}

	unreachable := l.node.unreachableServers(ctx, otherVoters)
	quorum := len(otherVoters)/2 + 1
	reachable := len(otherVoters) - len(unreachable)
	if reachable < quorum {
		return refused("without %s, %[3]d of the other %[2]d members with a vote must be up, and %[4]s can't "+
			"be reached: nothing could be committed any more. Start that agent again, or remove it first",
			site, len(otherVoters), quorum, strings.Join(unreachable, ", "))
	}
	return nil
}

// removeServers removes all servers of a site from raft's configuration, and ends the site's stream to this
// leader.
func (l *leadership) removeServers(site string) error {
	// Each removal changes the configuration, and raft accepts the next one only with the new index.
	for {
		future := l.raft.GetConfiguration()
		if err := future.Error(); err != nil {
			return l.raftError(err)
		}
		server, found := firstServerOf(future.Configuration().Servers, site)
		if !found {
			break
		}

		if err := l.raft.RemoveServer(server.ID, future.Index(), l.node.cfg.Timeouts.Call).Error(); err != nil {
			return fmt.Errorf("removing server %s: %w", server.ID, l.raftError(err))
		}
		l.node.log.Info("removed a server from the group", "member", site, "server", string(server.ID))
	}

	l.mu.Lock()
	f := l.followers[site]
	delete(l.joinRequests, site)
	l.mu.Unlock()
	if f != nil {
		f.stream.cancel(fmt.Errorf("%w from the group", ErrRemoved))
	}
	l.wake.Notify()
	return nil
}

// finishRemovals removes the sites from raft that the catalog marks as removed. An earlier leader may have
// stopped after it had set the mark, and before it had changed raft's configuration.
func (l *leadership) finishRemovals() error {
	unlock, err := l.lockMembers(l.ctx)
	if err != nil {
		return err
	}
	defer unlock()
	servers, err := l.servers()
	if err != nil {
		return err
	}

	snap := l.node.Catalog()
	for _, s := range servers {
		site, _ := splitID(s.ID)
		if !snap.Member(site).GetRemoved() {
			continue
		}
		if site == l.node.cfg.Site {
			// This leader was removed itself. The members that have applied the removal no longer answer it,
			// so it can't choose the next leader, and leaves the choice to raft.
			return l.raft.LeadershipTransfer().Error()
		}

		if err := l.checkRemoval(l.ctx, servers, site); err != nil {
			return err
		}
		if err := l.removeServers(site); err != nil {
			return err
		}
	}
	return nil
}

// lockMembers takes membersLock, and returns the function that releases it. The lock is held while the set of
// members is checked and changed, so that nobody else changes it in between. lockMembers fails if ctx or the
// term ends first.
func (l *leadership) lockMembers(ctx context.Context) (unlock func(), err error) {
	select {
	case l.membersLock <- struct{}{}:
		return func() { <-l.membersLock }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-l.ctx.Done():
		return nil, ErrNotRoot
	}
}

// setMember commits a member's entry to the catalog.
func (l *leadership) setMember(ctx context.Context, actor string, m *catalogv1.Member) error {
	results, err := l.propose(ctx, actor, []*catalogv1.Change{
		{Kind: &catalogv1.Change_SetMember{SetMember: &catalogv1.SetMember{Member: m}}}})
	if err != nil {
		return err
	}
	return results[0].Err
}

// Pending returns the members that were added, but are not in raft's configuration because their agents have
// not joined yet.
func (n *Node) Pending() []*catalogv1.Member {
	servers := n.Servers()
	return slices.DeleteFunc(slices.Clone(n.Catalog().Members()), func(m *catalogv1.Member) bool {
		return slices.ContainsFunc(servers, func(s Server) bool { return s.Site == m.Site })
	})
}

// Removed reports whether this site was removed from its group, according to its own catalog or to another
// member.
func (n *Node) Removed() bool {
	return n.removedByPeer.Load() || n.Catalog().Member(n.cfg.Site).GetRemoved()
}

// isLogEmptyOrOwn reports whether the raft log of a server that asks to join is empty or belongs to this group. A
// server with another group's log could keep entries that this group never committed, because raft compares
// only the index and the term.
//
// The log belongs to this group if it lists any server that this group knows. Server IDs contain random
// incarnations, so another group's log has different IDs. The result for a log that is not empty is false if
// raft's configuration can't be read.
func (l *leadership) isLogEmptyOrOwn(join *treev1.JoinRequest) bool {
	if join.GetLastIndex() == 0 {
		return true
	}

	knownIDs := map[string]bool{}
	servers, err := l.servers()
	if err != nil {
		return false
	}
	for _, s := range servers {
		knownIDs[string(s.ID)] = true
	}
	snap := l.node.Catalog()
	for _, m := range snap.Members() {
		if m.Incarnation != "" {
			knownIDs[string(serverID(m.Site, m.Incarnation))] = true
		}
	}

	return slices.ContainsFunc(join.GetServers(), func(id string) bool { return knownIDs[id] })
}
