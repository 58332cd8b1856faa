package tree

import (
	"github.com/hashicorp/raft"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// commonLevel returns the highest feature level that all raft servers of the group support: see package
// feature. A connected member counts with the level that it reports, and a member that is down with the last
// level that it has reported. A member that has never reported counts as the oldest level. If the servers
// can't be listed, the result is the group's current level.
//
// Before the caller acts on the result, it must hold membersLock, or call commonLevel again while holding it.
// Otherwise an older server could join in between.
func (l *leadership) commonLevel(snap *catalog.Snapshot) uint32 {
	servers, err := l.servers()
	if err != nil || len(servers) == 0 {
		return snap.Level()
	}

	// The report of a connected member replaces its level in the catalog. A server without an entry has level 0.
	levels := map[raft.ServerID]uint32{}
	for _, m := range snap.Members() {
		levels[serverID(m.Site, m.Incarnation)] = m.Level
	}
	for _, m := range l.connectedMembers() {
		levels[serverID(m.Site, m.Incarnation)] = m.Level
	}

	lowest := levels[servers[0].ID]
	for _, s := range servers[1:] {
		lowest = min(lowest, levels[s.ID])
	}
	return lowest
}

// raiseLevel returns the change that raises the group's feature level to the level that all members support.
// It returns nil if the group already has that level.
func (l *leadership) raiseLevel(snap *catalog.Snapshot) *catalogv1.Change {
	level := min(l.commonLevel(snap), l.node.level)
	if level <= snap.Level() {
		return nil
	}
	return &catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: level}}}
}

// checkMemberLevel refuses a member whose agent is too old to apply the commands of this group's feature
// level.
func (l *leadership) checkMemberLevel(m *catalogv1.Member) error {
	required := l.node.Catalog().Level()
	if m.GetLevel() >= required {
		return nil
	}
	return refused("the agent of %s is too old for group %s: it knows feature level %d, and the group is at "+
		"%d; upgrade it",
		m.GetSite(), l.node.cfg.Group, m.GetLevel(), required)
}

// recordRejectedMember records in the group's health why a member can't follow this leader.
//
// It does nothing if the member has connected again since it was refused, for example after an upgrade. The member
// may have sent its health already, and then nothing would correct a mark as unreachable.
func (l *leadership) recordRejectedMember(site string, reason error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.followers[site] != nil {
		return
	}
	if l.table.MarkUnreachable(l.node.cfg.Group, site, reason.Error()) {
		l.node.log.Warn("a member can't follow", "member", site, "error", reason)
	}
}
