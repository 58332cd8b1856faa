package tree

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A leader remembers every group below it, also while that group is switched off. To forget a group is to remove
// it from the catalog and from the leader's health table, which has the latest report of each group and site. An
// operator does that when a location has closed for good.

// Subtree returns a group and the groups below it, as far as this member's catalog has them. Parents come
// before their children.
func (n *Node) Subtree(group string) (out []*catalogv1.Group) {
	for g := range n.Catalog().Groups() {
		if grouppath.Within(g.Path, group) {
			out = append(out, g)
		}
	}
	slices.SortFunc(out, func(a, b *catalogv1.Group) int { return grouppath.Compare(a.Path, b.Path) })
	return out
}

// Gone returns nil if a group and all groups below it are unreachable from this leader, so that they may be
// forgotten. It returns ErrRefused if the group is not below this one, or if one of these groups is reachable
// or has no known state yet. If this member is not the leader, Gone returns ErrNotRoot.
func (n *Node) Gone(group string) error {
	l := n.leadership.Load()
	if l == nil {
		return ErrNotRoot
	}
	return l.checkGone(group)
}

// checkGone implements Gone at the leader.
func (l *leadership) checkGone(group string) error {
	if !grouppath.Below(group, l.node.cfg.Group) {
		return refused("%s is not below %s", group, l.node.cfg.Group)
	}

	// A tunnel is a stream that an attached child group keeps open to this leader.
	for _, t := range l.node.Tunnels() {
		if grouppath.Within(t.Group, group) {
			return refused("%s is attached: stop its agents first", t.Group)
		}
	}

	for _, g := range l.node.Subtree(group) {
		switch h, _ := l.table.Group(g.Path); {
		case h == nil || h.GetState() == health.Unknown:
			return refused("no heartbeat of %s yet since %s became root, %s ago: try again later", g.Path,
				l.node.cfg.Site, time.Since(l.began).Round(time.Second))
		case h.GetState() != health.Unreachable:
			return refused("%s is %s: stop its agents first", g.Path, h.GetState())
		}
	}
	return nil
}

// ForgetGroup removes an unreachable group and all groups below it from the catalog, and from this leader's
// health table. It first makes the checks of Gone. Forgetting a group twice is not an error.
//
// The groups in between must forget the group first, or they report it again. For example, hq/gd must forget
// hq/gd/sz before hq does.
func (n *Node) ForgetGroup(ctx context.Context, actor, group string) error {
	leader := n.leadership.Load()
	if leader == nil {
		return ErrNotRoot
	}
	if err := leader.checkGone(group); err != nil {
		return err
	}

	// A large subtree is split over several proposals, each no larger than one batch for the raft log.
	groups := n.Subtree(group)
	for batch := range slices.Chunk(groups, maxBatchChanges) {
		var changes []*catalogv1.Change
		for _, g := range batch {
			forget := &catalogv1.ForgetGroup{Path: g.Path}
			changes = append(changes, &catalogv1.Change{Kind: &catalogv1.Change_ForgetGroup{ForgetGroup: forget}})
		}

		// Remove the group from the health table before the proposal. Otherwise the table could still have a
		// report on the group, sent by a connected group in between, and the leader would store the group in
		// the catalog again.
		leader.table.Forget(group)
		results, err := leader.propose(ctx, actor, changes)
		if err != nil {
			return err
		}
		for _, r := range results {
			if r.Err != nil && !errors.Is(r.Err, catalog.ErrUnchanged) {
				return r.Err
			}
		}
	}

	// Remove the group from the health table once more, in case a report has arrived during the proposals.
	leader.table.Forget(group)
	leader.node.healthChanged.Notify()
	return nil
}
