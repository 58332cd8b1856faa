package tree

import (
	"time"

	"github.com/fanout-io/fanout/internal/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
)

const (
	// TombstoneAge is the minimum time for which a tombstone is kept. During it, a deletion can be undone.
	TombstoneAge = 7 * 24 * time.Hour
	// tombstoneYear is the maximum, for groups and members that stay away.
	tombstoneYear = 365 * 24 * time.Hour
)

// prunableNow checks from time to time which tombstones can be dropped, since the check reads the whole
// catalog.
func (l *leadership) prunableNow(snap *catalog.Snapshot) uint64 {
	if now := time.Now(); now.Sub(l.pruneChecked) >= min(time.Minute, l.n.cfg.Timeouts.Tombstone) {
		l.pruneChecked, l.pruneThrough = now, l.prunable(snap, now)
	}
	if l.pruneThrough <= snap.Pruned() {
		return 0
	}
	return l.pruneThrough
}

// prunable returns the revision up to which tombstones can be dropped; 0 if there are none. A tombstone can
// be dropped when it is old enough, every group below has passed it, and every member's registry has applied
// it; or when it is a year old. The revision is as low as possible, since a group below that has not reached
// it needs a full resync.
func (l *leadership) prunable(snap *catalog.Snapshot, now time.Time) uint64 {
	if snap.Position().GetEpoch() == "" || snap.Resyncing() != "" {
		return 0
	}
	passed := l.passed(snap)
	last, needless := uint64(0), passed
	least := max(l.n.cfg.Timeouts.Tombstone, snap.Settings().GetHoldTime().AsDuration())
	for rec := range snap.Since(0) {
		if rec.Revision > snap.Position().GetRevision() {
			break
		}
		if !catalog.Tombstone(rec) || snap.Level() >= catalog.LifecycleLevel && catalog.StillPurges(rec, now) {
			continue
		}
		age := now.Sub(rec.GetPublishedAt().AsTime())
		young := age < least
		if catalog.Optional(rec) { // no site has the image, so there is nothing to undo
			young = age < min(least, snap.HoldTime())
		}
		if young || rec.Revision > passed && age < tombstoneYear {
			needless = min(needless, rec.Revision-1)
			break
		}
		last = rec.Revision
	}
	if last == 0 {
		return 0
	}
	// Tombstones that a resync kept are before the last prune. They go with a prune that ends just after it.
	return max(last, min(needless, snap.Pruned()+1))
}

// passed returns the revision that every group below, and every member's registry, is known to have reached.
// It is 0 if one of them can't be reached now.
func (l *leadership) passed(snap *catalog.Snapshot) uint64 {
	least := snap.Position().GetRevision()
	for g := range snap.Groups() {
		if !grouppath.Below(g.Path, l.n.cfg.Group) {
			continue
		}
		h, live := l.table.Group(g.Path)
		if !live || h.GetPosition().GetEpoch() != snap.Position().GetEpoch() {
			return 0
		}
		least = min(least, h.GetPosition().GetRevision())
	}
	for _, s := range l.n.groupSites(snap) {
		h, live := l.table.Site(s.Site)
		switch {
		case s.RegistryType == health.Witness:
		case !live:
			return 0
		case h.GetPendingFrom() > 0:
			least = min(least, h.GetRevision(), h.GetPendingFrom()-1)
		default:
			least = min(least, h.GetRevision())
		}
	}
	return least
}
