package tree

import (
	"math"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A tombstone is the record of a deleted ref. This file decides when the leader prunes tombstones, which
// removes them from the catalog. A prune has a revision, Through, and removes the tombstones up to that
// revision. Snapshot.Pruned is the revision of the last prune.
//
// A prune is "early" if it does not wait for all sites. tombstones_pruned.go shows how a site then learns of
// the deletions that it has missed.

const (
	// TombstoneAge is the minimum time for which a tombstone is kept. During that time, a deletion can be
	// undone.
	TombstoneAge = 7 * 24 * time.Hour
	// maxWaitingTombstones limits the tombstones that are old enough to be pruned, and are kept only for
	// groups and members that are away.
	maxWaitingTombstones = 50_000
	// pruneCheckPausePerRecord spaces out the checks in a large catalog: the pause after a check is at least
	// this long for each record that the check has read.
	pruneCheckPausePerRecord = 10 * time.Millisecond
)

// duePrune returns the prune that the leader should propose, or nil if there is none. The check reads many
// records, so it runs only from time to time, and its result is reused in between.
func (l *leadership) duePrune(snap *catalog.Snapshot) *catalogv1.Prune {
	if now := time.Now(); !now.Before(l.nextPruneCheck) {
		var recordsRead int
		// Believed is the time of day, but stands still while the clock is in doubt. So a wrong clock prunes
		// nothing.
		l.prune, recordsRead = l.planPrune(snap, l.node.cfg.Env.Believed(), maxWaitingTombstones)

		minPause := min(time.Minute, l.node.cfg.Timeouts.Tombstone)
		l.nextPruneCheck = now.Add(max(minPause, time.Duration(recordsRead)*pruneCheckPausePerRecord))
	}

	// No prune is planned, or the planned one is already committed.
	if l.prune.GetThrough() <= snap.Pruned() {
		return nil
	}
	return l.prune
}

// planPrune returns the prune that is due, or nil if there is none. It also returns how many records it has
// read.
//
// A tombstone is due when it is old enough, every group below has received it, and every member's registry has
// applied it. It is pruned early when it is a year old (Timeouts.Absence), or when more than limit tombstones
// are waiting. A site that misses it can ask headquarters with Node.Tombstones.
func (l *leadership) planPrune(snap *catalog.Snapshot, now time.Time, limit int) (_ *catalogv1.Prune, recordsRead int) {
	hasCatalog := snap.Position().GetEpoch() != ""
	isReceivingCatalog := snap.Resyncing() != ""
	if !hasCatalog || isReceivingCatalog {
		return nil, 0
	}

	reachedByAll := l.revisionReachedByAll(snap)
	scan := l.scanTombstones(snap, now, reachedByAll)

	// If too many tombstones are waiting, the oldest are due as well. That is safe only if a missing record
	// proves that a ref was deleted.
	knowsEarlyPrunes := snap.Level() >= feature.Lifecycle
	if knowsEarlyPrunes && snap.NeverLostRecords() {
		scan.dueCount = max(scan.dueCount, l.countExcessTombstones(snap, scan.oldEnough, limit))
	}
	if scan.dueCount == 0 {
		return nil, scan.recordsRead
	}

	// The prune ends as early as possible, at the last due tombstone. A group below that has not reached the
	// prune's revision needs a resync, a transfer of the whole catalog.
	lastDue := scan.oldEnough[scan.dueCount-1]
	prune := &catalogv1.Prune{Through: lastDue, Early: knowsEarlyPrunes && lastDue > reachedByAll}

	// A resync may have kept a tombstone that is older than the last prune, and duePrune drops a prune that does
	// not go beyond the last one. For example, the tombstone has revision 40, and the last prune 50. The new
	// prune then ends at 51, as far as that is safe.
	if lastDue <= snap.Pruned() {
		safeThrough := min(reachedByAll, scan.lastBeforeWaiting())
		prune.Through = max(lastDue, min(safeThrough, snap.Pruned()+1))
	}
	return prune, scan.recordsRead
}

// tombstoneScan describes the oldest tombstones of a catalog.
type tombstoneScan struct {
	// oldEnough has the revisions of the tombstones that are old enough to be pruned, in ascending order. The
	// first dueCount of them are due.
	oldEnough []uint64
	dueCount  int
	// lastBeforeYoung is the revision just before the first tombstone that is too young. It is math.MaxUint64 if
	// there is no such tombstone.
	lastBeforeYoung uint64

	recordsRead int
}

// lastBeforeWaiting returns the highest revision that comes before all tombstones that must still wait.
func (s tombstoneScan) lastBeforeWaiting() uint64 {
	if s.dueCount < len(s.oldEnough) {
		return min(s.lastBeforeYoung, s.oldEnough[s.dueCount]-1)
	}
	return s.lastBeforeYoung
}

// scanTombstones reads the tombstones in the order of their revisions, up to the first one that is too young.
// reachedByAll is the revision that all sites have reached.
func (l *leadership) scanTombstones(snap *catalog.Snapshot, now time.Time, reachedByAll uint64) tombstoneScan {
	knowsPurges := snap.Level() >= feature.Lifecycle
	minAge := max(l.node.cfg.Timeouts.Tombstone, snap.Settings().GetHoldTime().AsDuration())
	scan := tombstoneScan{lastBeforeYoung: math.MaxUint64}

	// Marked yields the tombstones and a few other special records.
	for rec := range snap.Marked() {
		scan.recordsRead++
		if rec.Revision > snap.Position().GetRevision() {
			break
		}
		if !catalog.Tombstone(rec) {
			continue
		}
		// The tombstone of a recent purge is kept longer.
		if knowsPurges && catalog.StillPurges(rec, now) {
			continue
		}

		age := now.Sub(rec.GetPublishedAt().AsTime())
		if age < minTombstoneAge(snap, rec, minAge) {
			scan.lastBeforeYoung = rec.Revision - 1
			break
		}

		// A prune covers all revisions up to its own, so a tombstone is due only if all earlier ones are.
		allEarlierAreDue := scan.dueCount == len(scan.oldEnough)
		needsNoWait := rec.Revision <= reachedByAll || age >= l.node.cfg.Timeouts.Absence
		if allEarlierAreDue && needsNoWait {
			scan.dueCount++
		}
		scan.oldEnough = append(scan.oldEnough, rec.Revision)
	}
	return scan
}

// minTombstoneAge returns the age from which a tombstone may be pruned. usual is that of an ordinary tombstone.
func minTombstoneAge(snap *catalog.Snapshot, rec *catalogv1.Record, usual time.Duration) time.Duration {
	// An optional tombstone belongs to a ref that had already expired. No site has the image, so there is nothing
	// to undo, and the age limit is at most the hold time.
	if catalog.Optional(rec) {
		return min(usual, snap.HoldTime())
	}
	return usual
}

// countExcessTombstones returns how many of the oldest tombstones may be pruned because more than limit are
// waiting. revisions has their revisions, in ascending order. The result is negative below the limit.
func (l *leadership) countExcessTombstones(snap *catalog.Snapshot, revisions []uint64, limit int) int {
	excess := len(revisions) - limit
	if !l.node.cfg.isHeadquarters() {
		return excess
	}

	// A member of headquarters that has missed a tombstone would keep the tag. So prune only what all members
	// have applied.
	appliedCount, _ := slices.BinarySearch(revisions, l.revisionAppliedByMembers(snap)+1)
	return min(excess, appliedCount)
}

// revisionReachedByAll returns the revision that every group below, and every member's registry, is known to
// have reached. It returns 0 if one of them can't be reached now, or if a group has another epoch.
func (l *leadership) revisionReachedByAll(snap *catalog.Snapshot) uint64 {
	lowest := l.revisionAppliedByMembers(snap)
	for g := range snap.Groups() {
		if !grouppath.Below(g.Path, l.node.cfg.Group) {
			continue
		}

		report, isConnected := l.table.Group(g.Path)
		if !isConnected || report.GetPosition().GetEpoch() != snap.Position().GetEpoch() {
			return 0
		}
		lowest = min(lowest, report.GetPosition().GetRevision())
	}
	return lowest
}

// revisionAppliedByMembers returns the revision that every member's registry is known to have applied. It
// returns 0 if a member with a registry can't be reached now.
func (l *leadership) revisionAppliedByMembers(snap *catalog.Snapshot) uint64 {
	lowest := snap.Position().GetRevision()
	for _, member := range l.node.groupSites(snap) {
		report, isConnected := l.table.Site(member.Site)
		switch {
		case member.RegistryType == health.Witness:
			// A witness has no registry, so it has nothing to apply.
		case !isConnected:
			return 0
		case report.GetPendingFrom() > 0:
			// The site's list of pending refs is incomplete from the revision PendingFrom on, so only earlier
			// revisions count as applied.
			lowest = min(lowest, report.GetRevision(), report.GetPendingFrom()-1)
		default:
			lowest = min(lowest, report.GetRevision())
		}
	}
	return lowest
}
