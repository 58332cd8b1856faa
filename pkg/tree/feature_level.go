package tree

import (
	"github.com/hashicorp/raft"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// levelLimit returns this member's limit for the feature level, or 0 if it has none. isConfigured is true if
// the limit comes from its configuration.
func (n *Node) levelLimit() (limit uint32, isConfigured bool) {
	if n.cfg.LevelLimit != nil {
		limit = n.cfg.LevelLimit()
	}
	if limit == 0 || n.cfg.ConfiguredLevelLimit == nil {
		return limit, false
	}
	return limit, limit == n.cfg.ConfiguredLevelLimit()
}

// allowedLevel returns the highest feature level that this agent supports, and that no known limit forbids.
func (n *Node) allowedLevel(snap *catalog.Snapshot) uint32 {
	ownLimit, _ := n.levelLimit()
	level := feature.Limited(n.level, ownLimit)
	for _, m := range snap.Members() {
		level = feature.Limited(level, m.LevelLimit)
	}
	return level
}

// commonLevel returns the highest feature level that all raft servers of the group support and allow: see package
// feature. A connected member counts with the level and the limit that it reports, and a member that is down with
// the last ones that it has reported. A member that has never reported counts as the oldest level. If the servers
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
		levels[serverID(m.Site, m.Incarnation)] = feature.Limited(m.Level, m.LevelLimit)
	}
	for _, m := range l.connectedMembers() {
		levels[serverID(m.Site, m.Incarnation)] = feature.Limited(m.Level, m.LevelLimit)
	}

	lowest := levels[servers[0].ID]
	for _, s := range servers[1:] {
		lowest = min(lowest, levels[s.ID])
	}
	return lowest
}

// raiseLevel returns the change that raises the group's feature level to the level that all members support
// and allow. It returns nil if the group already has that level, or a higher one.
func (l *leadership) raiseLevel(snap *catalog.Snapshot) *catalogv1.Change {
	level := min(l.commonLevel(snap), l.node.level)
	if level <= snap.Level() {
		return nil
	}
	return &catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: level}}}
}

// checkMemberLevel refuses a member whose agent is too old to apply the commands of this group's feature
// level. The member's limit does not matter, since its agent can still apply them.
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
