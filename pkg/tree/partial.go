package tree

import (
	"cmp"
	"time"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A partial catalog has only the records that a group's own registries need, such as the newest tags of each
// repository. Only a group without groups below it can have one. The group asks for it in its hello, its first
// message on a stream to the parent. This file decides what the hello asks for, and which refs it reports.

const (
	// maxUnlistedRefs limits the delivered refs without a record that a group reports to its parent.
	maxUnlistedRefs = catalog.MaxRefHashes / 4

	// A catalog counts as recent if one of its last recentRevisions changes is younger than recentAge.
	recentRevisions = 1000
	recentAge       = 24 * time.Hour
)

// wantedPartial returns the description of the partial catalog that this group requests from its parent. It
// returns nil if the group needs all records.
func (n *Node) wantedPartial(snap *catalog.Snapshot) *catalogv1.Partial {
	if n.isFrozenWithFullCatalog(snap) {
		return nil
	}
	// Prefer the settings that the group is about to commit.
	settings := cmp.Or(n.wantedSettings(snap), snap.Settings())
	return snap.WantedPartial(n.cfg.Group, settings.GetSubscribe())
}

// isFrozenWithFullCatalog reports whether a freeze applies to the group, and its catalog is not partial yet. The
// catalog must not become partial then, because it would lack the tags that the group kept when the freeze
// started.
func (n *Node) isFrozenWithFullCatalog(snap *catalog.Snapshot) bool {
	return len(snap.Freezes(n.cfg.Env.Now())) > 0 && snap.Partial() == nil
}

// awaitLevel lets a new group raise its feature level before it attaches for the first time. The level says
// which features all members support. At a low level, the group could not ask for a partial catalog. It would
// also accept records without what limits them: budgets, Group documents and frozen tags.
//
// It waits at most Timeouts.Call, because the level stays low while a member has an older agent or has never
// answered.
func (a *attachClient) awaitLevel() {
	n := a.leader.node
	changed, stop := n.fsm.changed.Watch()
	defer stop()

	timeout := time.After(n.cfg.Timeouts.Call)
	for {
		snap := n.Catalog()
		isNewGroup := snap.Position().GetEpoch() == ""
		if !isNewGroup || snap.Level() >= n.allowedLevel(snap) {
			return
		}

		select {
		case <-changed:
		case <-timeout:
			return
		case <-a.leader.ctx.Done():
			return
		}
	}
}

// refsToReport returns the hashes of the refs that a group with a partial catalog reports in its hello. With
// them, the parent can leave out the records that the group neither needs nor has. It returns nil if a report
// is not worth its size. demand is the set of repositories that the group subscribes to now.
func (n *Node) refsToReport(snap *catalog.Snapshot, demand *catalogv1.Scope) catalog.RefHashes {
	// If the group subscribes to a repository again, its registry may still have old tags there. The group
	// needs their records, to remove the tags that it no longer keeps.
	if n.cfg.Unlisted != nil && hasNewRepositories(snap, demand) {
		// Config.Unlisted returns the refs that this site has delivered, and for which the catalog has no record.
		unlisted, err := n.cfg.Unlisted(snap, maxUnlistedRefs)
		if err != nil {
			// Continue without them, because old tags must not keep new ones from arriving.
			n.log.Warn("old tags may stay in the repositories that the group subscribes to again", "error", err)
		}
		return snap.RefHashes(unlisted...)
	}

	if mayBeFarBehind(snap, n.cfg.Env.Now()) {
		return snap.RefHashes()
	}
	return nil
}

// hasNewRepositories reports whether demand has repositories whose records the group has not received.
func hasNewRepositories(snap *catalog.Snapshot, demand *catalogv1.Scope) bool {
	received := snap.Holding().GetDemand()
	return !catalog.Covers(received, demand)
}

// mayBeFarBehind reports whether the parent may have many changes that the group lacks, or may no longer have
// all of them. It is then worth reporting to the parent which refs the group has.
func mayBeFarBehind(snap *catalog.Snapshot, now time.Time) bool {
	// A resync is a transfer of the whole catalog.
	isResyncing := snap.Resyncing() != ""
	knowsReceivedRepositories := snap.Holding().GetDemand() != nil
	if isResyncing || !knowsReceivedRepositories {
		return true
	}

	// The catalog is recent if any of its last recentRevisions has a young record. The newest revision alone
	// is not enough, because it may be in a repository that the group does not get.
	for rec := range snap.Since(recovery.RevisionBefore(snap, recentRevisions)) {
		if now.Sub(rec.GetPublishedAt().AsTime()) < recentAge {
			return false
		}
	}
	return true
}
