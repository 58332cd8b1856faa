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
	known := map[string]uint32{}
	note := func(members []*catalogv1.Member) {
		for _, m := range members {
			known[string(serverID(m.Site, m.Incarnation))] = m.Level
		}
	}
	note(snap.Members())
	note(l.connected())
	lowest := known[string(servers[0].ID)]
	for _, s := range servers[1:] {
		lowest = min(lowest, known[string(s.ID)])
	}
	return lowest
}

// raiseLevel returns the change that raises the group's feature level to what all members support; nil if
// none is needed.
func (l *leadership) raiseLevel(snap *catalog.Snapshot) *catalogv1.Change {
	level := min(l.commonLevel(snap), l.n.level)
	if level <= snap.Level() {
		return nil
	}
	return &catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: level}}}
}

// checkMemberLevel refuses a member that can't apply this group's commands.
func (l *leadership) checkMemberLevel(m *catalogv1.Member) error {
	need := l.n.Catalog().Level()
	if m.GetLevel() >= need {
		return nil
	}
	return refused("the agent of %s is too old for group %s: it knows feature level %d, and the group is at "+
		"%d; upgrade it",
		m.GetSite(), l.n.cfg.Group, m.GetLevel(), need)
}

// rejectMember records in the group's health why a member can't follow. A request that is late changes nothing: the member
// may have been upgraded meanwhile, and it sends its health only once.
func (l *leadership) rejectMember(site string, why error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.followers[site] != nil {
		return
	}
	if l.table.MarkUnreachable(l.n.cfg.Group, site, why.Error()) {
		l.n.log.Warn("a member can't follow", "member", site, "error", why)
	}
}
