package tree

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/states"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	"github.com/fanout-io/fanout/pkg/tree/internal/message"
)

// Health travels up the tree in health tables, which have the latest report of each site and group. Every member
// has a table with only its own site, Node.ownTable, and sends the changes in it to its leader. The leader merges
// them into leadership.table, together with the reports of its children. It adds one report on the group as a
// whole (groupHealth), and passes the table on to its parent.

// reportSelf copies this site's own health into the leader's health table, until the term ends.
func (l *leadership) reportSelf() {
	source := l.table.Join(l.node.cfg.Group, l.node.cfg.Site)

	// No network is in between, so changes are passed on without the delay that collects them.
	const noDelay = 0
	l.node.sendOwnHealth(l.ctx, l.node.cfg.Timeouts.Stream, noDelay, func(u *treev1.HealthUpdate) error {
		l.table.NoteContact(source)
		_, err := l.table.Merge(source, u)
		return err
	})
}

// sendOwnHealth calls send with this site's health, and then with each change of it, until ctx ends or send
// fails. After a change it waits for collectFor, to send further changes in the same update. If nothing changes,
// it sends an empty update once in each interval.
func (n *Node) sendOwnHealth(
	ctx context.Context, interval, collectFor time.Duration, send func(*treev1.HealthUpdate) error,
) {
	changed, stop := n.ownTable.Changed.Watch()
	defer stop()
	var cursor health.Cursor
	tick := time.NewTicker(interval)
	defer tick.Stop()

	for {
		update, hasMore := n.ownTable.Diff(&cursor)
		if update == nil {
			update = &treev1.HealthUpdate{} // shows that this site is alive
		}
		if err := send(update); err != nil {
			return
		}
		if hasMore {
			continue // the changes did not fit into one update
		}

		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-changed:
			if collectFor > 0 && !pause(ctx, collectFor) {
				return
			}
		}
	}
}

// forwardHealth notifies the node's watchers and the leader's reconcile loop of each change in the health
// table, until the term ends.
func (l *leadership) forwardHealth() {
	changed, stop := l.table.Changed.Watch()
	defer stop()
	for {
		select {
		case <-l.ctx.Done():
			return
		case <-changed:
			l.node.healthChanged.Notify()
			l.wake.Notify()
		}
	}
}

// groupHealth returns this leader's report on its own group. The report has the worst state among the group's
// sites, its link to the parent, and the conditions of the whole group.
func (l *leadership) groupHealth(snap *catalog.Snapshot) *treev1.GroupHealth {
	node := l.node
	report := &treev1.GroupHealth{
		Group:             node.cfg.Group,
		Parent:            l.attach.parent(),
		Root:              node.cfg.Site,
		Term:              l.raft.CurrentTerm(),
		Position:          snap.Position(),
		Labels:            snap.Settings().GetLabels(),
		State:             string(states.Synced),
		Carrier:           l.roster.Load().GetCarrier(),
		FollowsSuccessors: node.followsSuccessors(snap),
		Demand:            node.demand(),
		Received:          node.Received(snap),
		Sites:             node.groupSites(snap),
		Keep:              snap.Keep(),
		KeepRule:          snap.KeepRule(),
		Own:               ownValues(snap),
		Removals:          unrevokedRemovals(snap, node.cfg.Group),
		DetachedSince:     l.attach.detachedSince(),
		Parents:           node.cfg.Parents,
		FallbackParents:   node.fallbackParents(),
	}

	if f := snap.Freeze(); f != nil && f.Until.AsTime().After(node.cfg.Env.Now()) {
		report.Freeze = f
	}
	if o := snap.RateOverride(); o.GetUntil().AsTime().After(node.cfg.Env.Now()) {
		report.RateOverride = o
	}

	l.takeWorstSiteState(report)
	l.addLinkAndRosterState(report)
	if report.Reason == "" {
		report.Reason = l.redundancyWarning()
	}
	report.Reason = message.Shorten(report.Reason)
	return report
}

// takeWorstSiteState gives a group's report the state and the reason of its worst site.
func (l *leadership) takeWorstSiteState(report *treev1.GroupHealth) {
	for _, s := range report.Sites {
		site, _ := l.table.Site(s.Site)
		state := site.GetState()
		reason := site.GetReason()
		if site == nil {
			state = health.Unknown
			reason = fmt.Sprintf("no report yet since %s became root", l.node.cfg.Site)
		}
		if states.Site(state).IsWorseThan(states.OfSite(report)) {
			report.State = state
			report.Reason = s.Site + ": " + reason
		}
	}
}

// addLinkAndRosterState adds the facts that concern the whole group, and no single site, to the group's report.
func (l *leadership) addLinkAndRosterState(report *treev1.GroupHealth) {
	linkState, linkReason := l.attach.status()
	addGroupCondition(report, l.attach.cause(), linkState, linkReason)

	// The parent may be attached and yet hold back the new records of headquarters.
	if why := l.node.Withheld(); why != "" {
		addGroupCondition(report, cause.Withheld, string(states.Degraded), why)
	}

	// A split means that the members have different catalogs, and that no majority agrees on one.
	if split := l.roster.Load().GetSplit(); split != "" {
		addGroupCondition(report, cause.StateDiffers, string(states.Degraded), split)
	}
}

// addGroupCondition adds a fact about the whole group to the group's report. The fact may change the report's
// state and reason. It is listed as a condition only if its state is Degraded.
func addGroupCondition(report *treev1.GroupHealth, causeName, state, reason string) {
	// The states are ordered from best to worst: witness, synced, syncing, behind, unknown, degraded, conflict,
	// unreachable.
	severity := states.Site(state)
	isSerious := severity.IsWorseThan(states.SiteUnknown)

	// Troubles is the report's list of conditions.
	if severity == states.Degraded {
		report.Troubles = append(report.Troubles, &treev1.Trouble{Cause: causeName, Summary: message.Shorten(reason)})
	}

	switch {
	case severity.IsWorseThan(states.OfSite(report)):
		report.State = state
		report.Reason = reason
	case isSerious:
		// The group is already in this state or a worse one, so only the reason is replaced. If the old reason
		// came from a site, it is not lost, because the site's own report has it.
		report.Reason = reason
	}
}

// redundancyWarning returns a warning if the group has exactly two voters, and "" otherwise. Such a group
// works, but stops when either voter is down.
func (l *leadership) redundancyWarning() string {
	servers, err := l.servers()
	if err != nil {
		return ""
	}

	var voters, witnesses int
	for _, s := range servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if site, _ := splitID(s.ID); l.isWitness(site) {
			witnesses++
		}
	}

	if voters != 2 {
		return ""
	}

	consequence := "no new record gets here"
	if l.node.cfg.isHeadquarters() {
		consequence = "nothing is published"
	}
	if witnesses == 0 {
		return "two members and no witness: while either is down, " + consequence +
			"; a third member, such as a witness, ends that"
	}
	return "two members with a vote: while either is down, " + consequence + "; a third member ends that"
}
