package tree

import (
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const (
	// TombstoneAge is the minimum time for which a tombstone is kept. During it, a deletion can be undone.
	TombstoneAge = 7 * 24 * time.Hour
	// maxWaiting bounds the tombstones that are old enough, and wait only for groups and members that are away.
	maxWaiting = 50_000
	// pruneCheckEach is the time between two checks for each record that a check reads.
	pruneCheckEach = 10 * time.Millisecond
)

// prunableNow checks from time to time which tombstones can be dropped. It returns nil if there are none.
func (l *leadership) prunableNow(snap *catalog.Snapshot) *catalogv1.Prune {
	if now := time.Now(); !now.Before(l.nextPruneCheck) {
		var read int
		l.prune, read = l.prunable(snap, l.node.cfg.Env.Believed(), maxWaiting)
		l.nextPruneCheck = now.Add(max(min(time.Minute, l.node.cfg.Timeouts.Tombstone), time.Duration(read)*pruneCheckEach))
	}
	if l.prune.GetThrough() <= snap.Pruned() {
		return nil
	}
	return l.prune
}

// prunable returns the prune that is due, or nil, and how many records it has read. A tombstone can be dropped when it
// is old enough, every group below has passed it, and every member's registry has applied it. It is dropped early when
// it is a year old, or when more than limit wait: see Tombstones. The revision is as low as possible, since a group
// below that has not reached it needs a full resync.
func (l *leadership) prunable(snap *catalog.Snapshot, now time.Time, limit int) (_ *catalogv1.Prune, read int) {
	if snap.Position().GetEpoch() == "" || snap.Resyncing() != "" {
		return nil, 0
	}
	passed := l.passed(snap)
	current := snap.Level() >= feature.Lifecycle
	var old []uint64 // of which the first are due
	due, needless := 0, passed
	least := max(l.node.cfg.Timeouts.Tombstone, snap.Settings().GetHoldTime().AsDuration())
	for rec := range snap.Marked() {
		read++
		if rec.Revision > snap.Position().GetRevision() {
			break
		}
		if !catalog.Tombstone(rec) || current && catalog.StillPurges(rec, now) {
			continue
		}
		age := now.Sub(rec.GetPublishedAt().AsTime())
		young := age < least
		if catalog.Optional(rec) { // no site has the image, so there is nothing to undo
			young = age < min(least, snap.HoldTime())
		}
		if young {
			needless = min(needless, rec.Revision-1)
			break
		}
		if due == len(old) && (rec.Revision <= passed || age >= l.node.cfg.Timeouts.Absence) {
			due++
		}
		old = append(old, rec.Revision)
	}
	if current && snap.NeverLostRecords() {
		beyond := len(old) - limit
		if l.node.cfg.isHeadquarters() {
			// A member of headquarters that has missed a tombstone keeps the tag.
			applied, _ := slices.BinarySearch(old, l.applied(snap)+1)
			beyond = min(beyond, applied)
		}
		due = max(due, beyond)
	}
	if due == 0 {
		return nil, read
	}
	if due < len(old) {
		needless = min(needless, old[due]-1)
	}
	// Tombstones that a resync kept are before the last prune. They go with a prune that ends just after it.
	return &catalogv1.Prune{Through: max(old[due-1], min(needless, snap.Pruned()+1)), Early: current && old[due-1] > passed}, read
}

// passed returns the revision that every group below, and every member's registry, is known to have reached.
// It is 0 if one of them can't be reached now.
func (l *leadership) passed(snap *catalog.Snapshot) uint64 {
	least := l.applied(snap)
	for g := range snap.Groups() {
		if !grouppath.Below(g.Path, l.node.cfg.Group) {
			continue
		}
		h, live := l.table.Group(g.Path)
		if !live || h.GetPosition().GetEpoch() != snap.Position().GetEpoch() {
			return 0
		}
		least = min(least, h.GetPosition().GetRevision())
	}
	return least
}

// applied returns the revision that every member's registry is known to have applied. It is 0 if one of them can't be
// reached now.
func (l *leadership) applied(snap *catalog.Snapshot) uint64 {
	least := snap.Position().GetRevision()
	for _, s := range l.node.groupSites(snap) {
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
