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

// AddMember allows a site to join the group. From then on, the root adds the site's agent when that asks to
// join. The call may be repeated. It returns ErrNotRoot if this member is not the root. If the site can't be
// added, it returns ErrRefused or the catalog's ErrInvalid, with the reason.
func (n *Node) AddMember(ctx context.Context, actor, site, addr string) (*catalogv1.Member, error) {
	l := n.leadership.Load()
	if l == nil {
		return nil, ErrNotRoot
	}
	if host, port, err := net.SplitHostPort(addr); err != nil || host == "" || port == "" {
		return nil, fmt.Errorf("%w: raft address %q: write HOST:PORT", catalog.ErrInvalid, addr)
	}
	done, err := l.lockMembers(ctx)
	if err != nil {
		return nil, err
	}
	defer done()
	conf, err := l.servers()
	if err != nil {
		return nil, err
	}
	snap := n.Catalog()
	present, err := l.mayBeAdded(snap, conf, site, addr)
	if present != nil || err != nil {
		return present, err
	}
	m := &catalogv1.Member{Site: site, RaftAddress: addr}
	if err := l.setMember(ctx, actor, m); err != nil {
		return nil, fmt.Errorf("adding %s: %w", site, err)
	}
	n.log.Info("a site is allowed to join the group", "member", site, "address", addr, "actor", actor)
	return m, nil
}

// mayBeAdded returns the member if the site already is one, at that address.
func (l *leadership) mayBeAdded(snap *catalog.Snapshot, conf []raft.Server, site,
	addr string) (*catalogv1.Member, error) {
	known := map[string]*catalogv1.Member{}
	for _, m := range snap.Members() {
		known[m.Site] = m
	}
	for _, s := range conf { // raft has the current address of a server
		name, incarnation := splitID(s.ID)
		if snap.Member(name).GetRemoved() {
			continue // it is being removed
		}
		m := &catalogv1.Member{Site: name, Incarnation: incarnation, RaftAddress: l.n.addressOf(s)}
		if k := known[name]; k != nil {
			m.FabricAddress = k.FabricAddress
			m.RegistryType = k.RegistryType
			m.Shared = k.Shared
		}
		known[name] = m
	}
	if m := known[site]; m != nil {
		if m.RaftAddress == addr {
			return m, nil
		}
		return nil, refused("site %s is a member of %s at %s. If its agent moved, start it with its new "+
			"raft.advertise; if it never joined, remove it first",
			site, l.n.cfg.Group, m.RaftAddress)
	}
	for name, m := range known {
		if m.RaftAddress == addr {
			return nil, refused("raft address %s is that of site %s", addr, name)
		}
	}
	for g := range snap.Groups() {
		for _, s := range g.Sites {
			if s.Site == site {
				return nil, refused("site %s already exists in group %s, and names are unique", site, g.Path)
			}
		}
	}
	if len(known) >= MaxMembers {
		return nil, refused("group %s has %d members, which is the maximum: remove one first", l.n.cfg.Group,
			len(known))
	}
	return nil, nil
}

// RemoveMember removes a site from the group. The site stays marked as removed until AddMember adds it again.
// The call may be repeated.
//
// It returns ErrNotRoot if this member is not the root. The root does not remove itself: it transfers its
// leadership and returns ErrNotRoot, so that the caller asks the next root. It returns ErrNotMember if there
// is no such site, and ErrRefused with the reason if the group needs the site.
func (n *Node) RemoveMember(ctx context.Context, actor, site string) error {
	l := n.leadership.Load()
	if l == nil {
		return ErrNotRoot
	}
	done, err := l.lockMembers(ctx)
	if err != nil {
		return err
	}
	defer done()
	conf, err := l.servers()
	if err != nil {
		return err
	}
	entry := n.Catalog().Member(site)
	i := slices.IndexFunc(conf, func(s raft.Server) bool { return isServerOf(s, site) })
	if i < 0 && entry == nil {
		return notMember(site, n.cfg.Group)
	}
	if i >= 0 {
		if err := l.mayBeRemoved(ctx, conf, site); err != nil {
			return err
		}
		if site == n.cfg.Site {
			if err := l.transferAway(ctx, conf); err != nil {
				return err
			}
			return fmt.Errorf("%w: leadership was transferred, and the next root removes %s", ErrNotRoot, site)
		}
	}
	if !entry.GetRemoved() {
		gone := &catalogv1.Member{
			Site:          site,
			RaftAddress:   entry.GetRaftAddress(),
			FabricAddress: entry.GetFabricAddress(),
			RegistryType:  entry.GetRegistryType(),
			Removed:       true,
		}
		gone.Shared = entry.GetShared() // its records still came from that storage
		gone.RemovedAt = timestamppb.New(n.cfg.Env.Now())
		if i >= 0 {
			_, gone.Incarnation = splitID(conf[i].ID)
			gone.RaftAddress = string(conf[i].Address)
		}
		// First of all: from now on no root adds the site again, and each finishes its removal.
		if err := l.setMember(ctx, actor, gone); err != nil {
			return fmt.Errorf("removing %s: %w", site, err)
		}
		n.log.Info("removed a site from the group", "member", site, "actor", actor)
	}
	return l.removeServers(site)
}

// mayBeRemoved returns an error if the group could not commit changes without a site.
func (l *leadership) mayBeRemoved(ctx context.Context, conf []raft.Server, site string) error {
	var stay []raft.Server
	voted := false
	for _, s := range conf {
		switch {
		case isServerOf(s, site):
			voted = voted || s.Suffrage == raft.Voter
		case s.Suffrage == raft.Voter:
			stay = append(stay, s)
		}
	}
	if len(stay) == 0 {
		return refused("%s is the last member of %s with a vote, and the catalog would be lost: add another "+
			"member first, or stop the agent to end the group", site, l.n.cfg.Group)
	}
	if !voted {
		return nil
	}
	silent := l.n.unreachableServers(ctx, stay)
	if need, answer := len(stay)/2+1, len(stay)-len(silent); answer < need {
		return refused("without %s, %[3]d of the other %[2]d members with a vote must be up, and %[4]s can't "+
			"be reached: nothing could be committed any more. Start that agent again, or remove it first",
			site, len(stay), need, strings.Join(silent, ", "))
	}
	return nil
}

// removeServers removes a site's servers from raft's configuration, and ends its stream.
func (l *leadership) removeServers(site string) error {
	for {
		future := l.raft.GetConfiguration()
		if err := future.Error(); err != nil {
			return l.raftError(err)
		}
		conf := future.Configuration().Servers
		i := slices.IndexFunc(conf, func(s raft.Server) bool { return isServerOf(s, site) })
		if i < 0 {
			break
		}
		if err := l.raft.RemoveServer(conf[i].ID, future.Index(), l.n.cfg.Timeouts.Call).Error(); err != nil {
			return fmt.Errorf("removing server %s: %w", conf[i].ID, l.raftError(err))
		}
		l.n.log.Info("removed a server from the group", "member", site, "server", string(conf[i].ID))
	}
	l.mu.Lock()
	f := l.followers[site]
	delete(l.joins, site)
	l.mu.Unlock()
	if f != nil {
		f.stream.cancel(fmt.Errorf("%w from the group", ErrRemoved))
	}
	l.wake.Notify()
	return nil
}

// finishRemovals completes the removals that an earlier root began.
func (l *leadership) finishRemovals() error {
	done, err := l.lockMembers(l.ctx)
	if err != nil {
		return err
	}
	defer done()
	conf, err := l.servers()
	if err != nil {
		return err
	}
	snap := l.n.Catalog()
	for _, s := range conf {
		site, _ := splitID(s.ID)
		if !snap.Member(site).GetRemoved() {
			continue
		}
		if site == l.n.cfg.Site {
			// Members that know of the removal no longer answer this site, so it can't choose the next root.
			return l.raft.LeadershipTransfer().Error()
		}
		if err := l.mayBeRemoved(l.ctx, conf, site); err != nil {
			return err
		}
		if err := l.removeServers(site); err != nil {
			return err
		}
	}
	return nil
}

// lockMembers is called before the set of members is checked and changed, so that no one else changes it in
// between.
func (l *leadership) lockMembers(ctx context.Context) (done func(), err error) {
	select {
	case l.membersLock <- struct{}{}:
		return func() { <-l.membersLock }, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-l.ctx.Done():
		return nil, ErrNotRoot
	}
}

func (l *leadership) setMember(ctx context.Context, actor string, m *catalogv1.Member) error {
	results, err := l.propose(ctx, actor, []*catalogv1.Change{
		{Kind: &catalogv1.Change_SetMember{SetMember: &catalogv1.SetMember{Member: m}}}})
	if err != nil {
		return err
	}
	return results[0].Err
}

// Pending returns the members that were added but are not in raft's configuration: their agents have not
// joined yet.
func (n *Node) Pending() []*catalogv1.Member {
	servers := n.Servers()
	return slices.DeleteFunc(slices.Clone(n.Catalog().Members()), func(m *catalogv1.Member) bool {
		return slices.ContainsFunc(servers, func(s Server) bool { return s.Site == m.Site })
	})
}

// Removed reports whether this site was removed from its group, according to its own catalog or another
// member.
func (n *Node) Removed() bool {
	return n.removedByPeer.Load() || n.Catalog().Member(n.cfg.Site).GetRemoved()
}

// isOwnLog reports whether a server's raft log belongs to this group. It compares the servers in the log:
// incarnations are random, so another group's log has others. A server with another group's log could keep
// entries that this group never committed, since raft compares only index and term.
func (l *leadership) isOwnLog(join *treev1.JoinRequest) bool {
	if join.GetLastIndex() == 0 {
		return true
	}
	known := map[string]bool{}
	conf, err := l.servers()
	if err != nil {
		return false
	}
	for _, s := range conf {
		known[string(s.ID)] = true
	}
	snap := l.n.Catalog()
	for _, m := range snap.Members() {
		if m.Incarnation != "" {
			known[string(serverID(m.Site, m.Incarnation))] = true
		}
	}
	return slices.ContainsFunc(join.GetServers(), func(id string) bool { return known[id] })
}
