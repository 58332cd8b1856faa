package tree

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// This file has the leader's side of joining a group. A request to join is checked and queued (acceptJoin). The
// agent then becomes a raft server without a vote (addServer), and gets its vote when it has caught up with the
// log (promoteNonvoter). A server's ID consists of the site and the incarnation, the random ID of the agent's data
// directory. So an agent that has lost its disk joins as a new server, which replaces its old one.

// maxVoterLag is the number of log entries by which a server may be behind the leader when it gets a vote.
const maxVoterLag = 256

// acceptJoin checks a request to join the group, and queues it for manageMembership. It returns ErrNotRoot if
// this member is not the leader. The queue is in memory only, because the caller asks again until it has a
// leader.
func (n *Node) acceptJoin(join *treev1.JoinRequest) error {
	member := join.GetMember()
	l := n.leadership.Load()
	if l == nil {
		return ErrNotRoot
	}

	// The site and the incarnation become the server ID, so they must not contain a separator.
	isComplete := member.GetIncarnation() != "" && member.GetRaftAddress() != ""
	hasSeparator := strings.ContainsAny(member.GetSite()+member.GetIncarnation(), "/ |")
	hasValidText := message.ValidText(member.GetSite(), member.GetIncarnation(), member.GetRaftAddress())
	if !isComplete || hasSeparator || !hasValidText {
		return message.Errorf("the joining member has no valid incarnation or raft address")
	}

	if !l.isLogEmptyOrOwn(join) {
		return refused("the raft log of %s belongs to another group: stop its agent, move 'raft' and 'store' "+
			"out of its dataDir, and start it again", member.GetSite())
	}
	if err := l.checkMemberLevel(member); err != nil {
		return err
	}

	// A standby is a member that gets the log, but never a vote. While the group's feature level is below
	// feature.Recovery, the next leader may be an older agent, which would give it one.
	if member.GetStandby() && n.Catalog().Level() < feature.Recovery {
		translatable := sentence.New("standby-level", "%s can't be a standby until all agents of %s are upgraded",
			member.GetSite(), n.cfg.Group)
		why, _ := sentence.Fields(translatable) // the error has only the plain text
		return refused("%s", why)
	}

	// Only known sites may ask to join, so the number of members limits the size of the map.
	l.mu.Lock()
	l.joinRequests[member.GetSite()] = member
	l.mu.Unlock()
	l.joinRequested.Notify()
	return nil
}

// manageMembership changes raft's configuration, one change at a time, until the term ends. It stores changed
// addresses, adds the servers that have asked to join, gives a vote to servers that have caught up, and
// completes removals. If this member is a witness, it also tries to transfer the leadership to a member with a
// registry.
func (l *leadership) manageMembership() {
	joined, stop := l.joinRequested.Watch()
	defer stop()
	tick := time.NewTicker(2 * l.node.cfg.Timeouts.Stream)
	defer tick.Stop()

	for {
		l.mu.Lock()
		joins := l.joinRequests
		l.joinRequests = map[string]*catalogv1.Member{}
		l.mu.Unlock()

		if err := l.storeAddresses(); err != nil && l.ctx.Err() == nil {
			l.node.log.Warn("storing the address of a member", "error", err)
		}
		for _, site := range slices.Sorted(maps.Keys(joins)) {
			if err := l.addServer(joins[site]); err != nil && l.ctx.Err() == nil {
				l.node.log.Warn("adding a member", "member", site, "error", err)
			}
		}
		if err := l.promoteNonvoter(); err != nil && l.ctx.Err() == nil {
			l.node.log.Warn("giving a vote to a member", "error", err)
		}
		if err := l.finishRemovals(); err != nil && l.ctx.Err() == nil {
			l.node.log.Warn("finishing the removal of a member", "error", err)
		}

		if l.node.cfg.RegistryType == health.Witness {
			l.transferFromWitness()
		}

		select {
		case <-l.ctx.Done():
			return
		case <-joined:
		case <-tick.C:
		}
	}
}

// addServer adds a member to raft's configuration, unless the member was removed after it asked to join.
func (l *leadership) addServer(m *catalogv1.Member) error {
	unlock, err := l.lockMembers(l.ctx)
	if err != nil {
		return err
	}
	defer unlock()

	if !l.node.isMemberSite(m.Site) {
		return nil
	}
	// The group's feature level may have risen since the member asked.
	if err := l.checkMemberLevel(m); err != nil {
		return err
	}
	return l.addServerLocked(m)
}

// addServerLocked adds a member to raft's configuration as a server without a vote. If the member's site has a
// server with another incarnation (another data directory), that server is removed first. It is an error if
// that server still answers. The caller must hold membersLock.
func (l *leadership) addServerLocked(member *catalogv1.Member) error {
	future := l.raft.GetConfiguration()
	if err := future.Error(); err != nil {
		return err
	}

	id := serverID(member.Site, member.Incarnation)
	addr := raft.ServerAddress(member.RaftAddress)
	for _, server := range future.Configuration().Servers {
		site, _ := splitID(server.ID)
		switch {
		case server.ID == id:
			// The server is a member already. If its address has changed, locateMembers finds it.
			return nil
		case site == member.Site:
			if err := l.removeReplacedServer(server, member, future.Index()); err != nil {
				return err
			}
			return l.addServerLocked(member) // start again with the configuration that lacks the old server
		case server.Address == addr:
			return fmt.Errorf("raft address %s is that of site %s", addr, site)
		}
	}

	if err := l.raft.AddNonvoter(id, addr, future.Index(), l.node.cfg.Timeouts.Call).Error(); err != nil {
		return fmt.Errorf("adding server %s: %w", id, err)
	}
	l.node.log.Info("added a server to the group, without a vote until it has caught up", "member", member.Site,
		"server", string(id))
	return nil
}

// removeReplacedServer removes the old server of a site whose agent now joins with another data directory.
// configIndex is the log index of the raft configuration that has the old server.
func (l *leadership) removeReplacedServer(old raft.Server, joining *catalogv1.Member, configIndex uint64) error {
	// Only a server that is gone for good may be replaced: two agents with the same name must not replace each
	// other in turn.
	site, oldIncarnation := splitID(old.ID)
	answer, err := l.node.identifyAt(l.ctx, l.node.addressOf(old), site)
	isStillUp := err == nil && answer.GetIncarnation() == oldIncarnation
	if isStillUp {
		return fmt.Errorf("site %s is up at %s with another data directory (incarnation %s): two "+
			"agents have this name", site, old.Address, oldIncarnation)
	}

	l.node.log.Info("replacing a member that lost its data", "member", site, "incarnation", joining.Incarnation)
	if err := l.raft.RemoveServer(old.ID, configIndex, l.node.cfg.Timeouts.Call).Error(); err != nil {
		return fmt.Errorf("removing server %s: %w", old.ID, err)
	}
	return nil
}

// promoteNonvoter gives a vote to at most one server that has caught up with the log. A vote before that would
// not risk any data, but it would slow the group down.
func (l *leadership) promoteNonvoter() error {
	future := l.raft.GetConfiguration()
	if err := future.Error(); err != nil {
		return err
	}

	for _, s := range future.Configuration().Servers {
		if s.Suffrage == raft.Voter || l.node.isStandby(s.ID) {
			continue
		}
		if !l.hasLogUpTo(l.ctx, s, minVoterIndex(l.raft.LastIndex())) {
			continue
		}

		if err := l.raft.AddVoter(s.ID, s.Address, future.Index(), l.node.cfg.Timeouts.Call).Error(); err != nil {
			return fmt.Errorf("server %s: %w", s.ID, err)
		}
		return nil // one change at a time
	}
	return nil
}

// minVoterIndex returns the index up to which a server must have the log to get a vote.
func minVoterIndex(leaderIndex uint64) uint64 {
	if leaderIndex < maxVoterLag {
		return 0
	}
	return leaderIndex - maxVoterLag
}

// hasLogUpTo reports whether a server answers, and has the raft log up to index. It returns false for a
// standby, which must never get a vote.
func (l *leadership) hasLogUpTo(ctx context.Context, s raft.Server, index uint64) bool {
	site, incarnation := splitID(s.ID)
	answer, err := l.node.identifyAt(ctx, l.node.addressOf(s), site)
	if err != nil {
		return false
	}

	// Ask the server whether it is a standby, because the catalog has that fact only after the server has
	// joined.
	if answer.GetStandby() {
		return false
	}
	return answer.GetIncarnation() == incarnation && !answer.GetEmpty() && answer.GetLastIndex() >= index
}
