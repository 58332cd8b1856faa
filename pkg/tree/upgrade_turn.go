package tree

import (
	"time"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// HasUpgradeTurn reports whether the group's leader lets this member stop now, to start another version.
func (n *Node) HasUpgradeTurn() bool {
	// Without a leader, the last roster is out of date.
	leader, _ := n.leaderSite()
	return leader != "" && n.currentRoster().GetUpgradeTurn() == n.cfg.Site
}

// upgradeTurn returns the member that may switch its version now, or "".
func (l *leadership) upgradeTurn() string {
	var members []*treev1.SiteHealth
	for _, site := range l.node.groupSites(l.node.Catalog()) {
		report, isConnected := l.table.Site(site.GetSite())
		if !isConnected || report.GetCloned() {
			report = nil
		}
		members = append(members, report)
	}
	return l.upgradeTurns.Update(time.Now(), members, l.node.cfg.Site)
}
