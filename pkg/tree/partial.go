package tree

import (
	"cmp"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// wantedPartial returns the partial catalog that this group asks its parent for; nil if it needs all records.
func (n *Node) wantedPartial(snap *catalog.Snapshot) *catalogv1.Partial {
	if n.isFrozenWithFullCatalog(snap) {
		return nil
	}
	return snap.WantedPartial(n.cfg.Group, cmp.Or(n.wantedSettings(snap), snap.Settings()).GetSubscribe())
}

// isFrozenWithFullCatalog reports whether the group is frozen, and its catalog is not partial yet. It must not become so, since it
// would lack the tags that the group kept when the freeze started.
func (n *Node) isFrozenWithFullCatalog(snap *catalog.Snapshot) bool {
	return len(snap.Freezes(n.cfg.Env.Now())) > 0 && snap.Partial() == nil
}

// awaitLevel lets a new group raise its feature level before it attaches. At a lower level it would take records, but could
// not store what limits them: budgets, Group documents, frozen tags and partial catalogs. The level stays low while a member
// is old or has never answered, so the wait is bounded.
func (a *attachClient) awaitLevel() {
	n := a.leader.node
	changed, stop := n.fsm.changed.Watch()
	defer stop()
	timeout := time.After(n.cfg.Timeouts.Call)
	for snap := n.Catalog(); snap.Position().GetEpoch() == "" && snap.Level() < n.level; snap = n.Catalog() {
		select {
		case <-changed:
		case <-timeout:
			return
		case <-a.leader.ctx.Done():
			return
		}
	}
}

// refsToReport returns the refs that a group with a partial catalog tells its parent, or nil. If it subscribes to a repository
// again, it needs the records of the tags that it still shows there, to remove those that it no longer keeps.
func (n *Node) refsToReport(snap *catalog.Snapshot, demand *catalogv1.Scope) catalog.RefHashes {
	switch {
	case n.cfg.Unlisted != nil && !catalog.Covers(snap.Holding().GetDemand(), demand):
		unlisted, err := n.cfg.Unlisted(snap, catalog.MaxRefHashes/4)
		if err != nil { // old tags must not keep new ones from arriving
			n.log.Warn("old tags may stay in the repositories that the group subscribes to again", "error", err)
		}
		return snap.RefHashes(unlisted...)
	case mayBeFarBehind(snap, n.cfg.Env.Now()):
		return snap.RefHashes()
	}
	return nil
}

// mayBeFarBehind reports whether the changes since a group's position may be many, or no longer complete. Then it
// pays to tell the parent which refs the group has.
func mayBeFarBehind(snap *catalog.Snapshot, now time.Time) bool {
	if snap.Resyncing() != "" || snap.Holding().GetDemand() == nil {
		return true
	}
	// The position may be that of a change outside of the scope, so a few before it count, too.
	at := snap.Position().GetRevision()
	for rec := range snap.Since(at - min(at, 1000)) {
		if now.Sub(rec.GetPublishedAt().AsTime()) < 24*time.Hour {
			return false
		}
	}
	return true
}
