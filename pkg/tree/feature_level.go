package tree

import (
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

	levels := map[string]uint32{}
	addLevels := func(members []*catalogv1.Member) {
		for _, m := range members {
			levels[string(serverID(m.Site, m.Incarnation))] = m.Level
		}
	}
	addLevels(snap.Members())
	addLevels(l.connectedMembers())

	lowest := levels[string(servers[0].ID)]
	for _, s := range servers[1:] {
		lowest = min(lowest, levels[string(s.ID)])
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
// It does nothing if the member is following now, for example after an upgrade. The refused request is then out
// of date. A mark as unreachable would stay, because the member sends its health only once.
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
