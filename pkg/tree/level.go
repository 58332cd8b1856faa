package tree

import (
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// commonLevel returns the lowest feature level of all servers of the group: see package feature. A
// connected member reports its own, one that is down counts with the last that it reported, and one that
// never reported counts as the oldest. The caller holds membersLock, or calls it again while holding it, so
// that no older server joins meanwhile.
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
	addLevels(l.connected())
	lowest := levels[string(servers[0].ID)]
	for _, s := range servers[1:] {
		lowest = min(lowest, levels[string(s.ID)])
	}
	return lowest
}

// raiseLevel returns the change that raises the group's feature level to what all members support; nil if
// none is needed.
func (l *leadership) raiseLevel(snap *catalog.Snapshot) *catalogv1.Change {
	level := min(l.commonLevel(snap), l.node.level)
	if level <= snap.Level() {
		return nil
	}
	return &catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: level}}}
}

// checkMemberLevel refuses a member that can't apply this group's commands.
func (l *leadership) checkMemberLevel(m *catalogv1.Member) error {
	required := l.node.Catalog().Level()
	if m.GetLevel() >= required {
		return nil
	}
	return refused("the agent of %s is too old for group %s: it knows feature level %d, and the group is at "+
		"%d; upgrade it",
		m.GetSite(), l.node.cfg.Group, m.GetLevel(), required)
}

// rejectMember records in the group's health why a member can't follow. A request that is late changes nothing: the member
// may have been upgraded meanwhile, and it sends its health only once.
func (l *leadership) rejectMember(site string, reason error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.followers[site] != nil {
		return
	}
	if l.table.MarkUnreachable(l.node.cfg.Group, site, reason.Error()) {
		l.node.log.Warn("a member can't follow", "member", site, "error", reason)
	}
}
