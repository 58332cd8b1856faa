package expiry

import (
	"context"
	"maps"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/wait"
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
// Only the leader sheds, and not while the group receives its catalog again in a resync. runShedding also lets
// silent clusters expire.
func (c *Collector) runShedding(ctx context.Context) {
	// lastPosition is the catalog's position at the latest search for changed repositories.
	var lastPosition *catalogv1.Position
	// nextCheck contains the repositories to check, each with the earliest time for that.
	nextCheck := map[string]time.Time{}

	for wait.Sleep(ctx, shedInterval) {
		c.warn(ctx, c.ForgetClusters(ctx))

		snap := c.Node.Catalog()
		if snap.Partial() == nil || snap.Resyncing() != "" || !c.Node.IsRoot() {
			lastPosition = nil
			clear(nextCheck)
			continue
		}

		// Repositories that have changed since the previous pass are checked at once. All are checked if the
		// epoch or the scope (the hash of the repositories that the group gets) has changed.
		checkedRevision := lastPosition.GetRevision()
		if snap.Position().GetScope() != lastPosition.GetScope() || snap.Position().GetEpoch() != lastPosition.GetEpoch() {
			checkedRevision = 0
		}
		atOnce := time.Time{}
		for rec := range snap.Since(checkedRevision) {
			nextCheck[rec.GetRepository()] = atOnce
		}
		lastPosition = snap.Position()

		var candidates []uint64
		for _, repo := range slices.Sorted(maps.Keys(nextCheck)) {
			if time.Now().Before(nextCheck[repo]) {
				continue
			}
			needless := snap.Needless(repo, lastPosition.GetRevision())
			nextCheck[repo] = time.Now().Add(shedRetryDelay)
			if len(needless) == 0 {
				delete(nextCheck, repo)
			}
			candidates = append(candidates, needless...)
		}

		// The candidates are ordered by repository. That keeps the number of repositories in a batch low,
		// which matters because the catalog's state machine reads each of them.
		for batch := range slices.Chunk(candidates, shedBatchSize) {
			c.warn(ctx, c.shed(ctx, lastPosition, batch))
		}
	}
}

// shed proposes to drop the records with the given revisions. It leaves out a record if a site in this group
// or below it may still have the tag. seen is the catalog's position at which the records were found to be
// needless.
func (c *Collector) shed(ctx context.Context, seen *catalogv1.Position, revisions []uint64) error {
	slices.Sort(revisions)
	unused := c.findUnused(ctx, seen.GetEpoch(), revisions, false /* onlyThisSite */)
	change := &catalogv1.Shed{Revisions: unused, Seen: seen.GetRevision()}
	if len(change.Revisions) == 0 {
		return nil
	}

	_, err := c.Node.ChangeOrReason(ctx, "retention", &catalogv1.Change{Kind: &catalogv1.Change_Shed{Shed: change}})
	return err
}
