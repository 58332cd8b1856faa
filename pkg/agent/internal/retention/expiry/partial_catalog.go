package expiry

import (
	"context"
	"maps"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	// shedInterval is the time between two checks of the repositories that have changed.
	shedInterval = time.Minute
	// shedRetryDelay is the time after which a repository is checked again if a member still had one of its
	// tags.
	shedRetryDelay = 30 * time.Minute
	// shedBatchSize is the maximum number of records in one request to the members, and in one Shed change.
	shedBatchSize = 5000
)

// runShedding drops ("sheds") the records that a partial catalog no longer needs, until ctx ends. A partial
// catalog has only the records that the group's subscribe.keep and subscribe.tags require. For example, if the
// group keeps the newest three tags, a fourth one makes the oldest record needless. A record is dropped only
// when no member has its tag, because a site never removes a tag for which it has no record.
//
// Below headquarters, this loop also forgets the clusters that have stopped reporting.
func (c *Collector) runShedding(ctx context.Context) {
	// lastPosition is the catalog's position in the previous pass. It is nil if that pass could not shed.
	var lastPosition *catalogv1.Position
	schedule := shedSchedule{}

	for wait.Sleep(ctx, shedInterval) {
		c.warn(ctx, c.ForgetClusters(ctx))

		snap := c.Node.Catalog()
		if !c.canShed(snap) {
			lastPosition = nil
			clear(schedule)
			continue
		}

		schedule.addChanged(snap, lastPosition)
		lastPosition = snap.Position()
		for batch := range slices.Chunk(schedule.checkDue(snap), shedBatchSize) {
			c.warn(ctx, c.shed(ctx, snap.Position(), batch))
		}
	}
}

// canShed reports whether this site may shed records now. Only the leader of a group with a partial catalog
// does, and not while the group receives its catalog again in a resync.
func (c *Collector) canShed(snap *catalog.Snapshot) bool {
	isPartial := snap.Partial() != nil
	isResyncing := snap.Resyncing() != ""
	return isPartial && !isResyncing && c.Node.IsRoot()
}

// shedSchedule contains the repositories to check for needless records, each with the earliest time for that.
type shedSchedule map[string]time.Time

// addChanged schedules an immediate check of the repositories that have changed since the position last.
func (s shedSchedule) addChanged(snap *catalog.Snapshot, last *catalogv1.Position) {
	var since uint64 // From revision 0, all repositories count as changed.
	if hasSameEpochAndScope(last, snap.Position()) {
		since = last.GetRevision()
	}
	for rec := range snap.Since(since) {
		s[rec.GetRepository()] = time.Time{}
	}
}

// hasSameEpochAndScope reports whether two positions belong to the same history (epoch) and the same set of
// repositories (scope). Only then do the records between their revisions show all that has changed.
func hasSameEpochAndScope(a, b *catalogv1.Position) bool {
	return a.GetEpoch() == b.GetEpoch() && a.GetScope() == b.GetScope()
}

// checkDue checks the repositories that are due, and returns the revisions of their needless records. A
// repository that has any is scheduled again, since a member may still have one of their tags.
//
// The result is ordered by repository. That keeps the number of repositories in a batch low, which matters
// because the catalog's state machine reads each of them.
func (s shedSchedule) checkDue(snap *catalog.Snapshot) (revisions []uint64) {
	for _, repo := range slices.Sorted(maps.Keys(s)) {
		if time.Now().Before(s[repo]) {
			continue
		}

		needless := snap.Needless(repo, snap.Position().GetRevision())
		if len(needless) == 0 {
			delete(s, repo)
			continue
		}
		s[repo] = time.Now().Add(shedRetryDelay)
		revisions = append(revisions, needless...)
	}
	return revisions
}

// shed proposes to drop the records with the given revisions. It leaves out a record if a site in this group
// or below it may still have the tag. seen is the catalog's position at which the records were found to be
// needless.
func (c *Collector) shed(ctx context.Context, seen *catalogv1.Position, revisions []uint64) error {
	slices.Sort(revisions)
	unused := c.findUnused(ctx, seen.GetEpoch(), revisions, false /* onlyThisSite */)
	if len(unused) == 0 {
		return nil
	}

	change := &catalogv1.Shed{Revisions: unused, Seen: seen.GetRevision()}
	_, err := c.Node.ChangeOrReason(ctx, "retention", &catalogv1.Change{Kind: &catalogv1.Change_Shed{Shed: change}})
	return err
}
