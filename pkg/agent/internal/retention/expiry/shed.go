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
	// shedInterval is the time between two looks at the repositories that have changed.
	shedInterval = time.Minute
	// shedRetryDelay is the time after which a repository is looked at again, if a member still had one of its tags.
	shedRetryDelay = 30 * time.Minute
	// shedBatchSize is the most records in one question and one change.
	shedBatchSize = 5000
)

// runShedding drops the records that a partial catalog no longer needs, until ctx ends. A record leaves only when no
// member has its tag, since a site removes no tag without a record. It also lets clusters expire.
func (c *Collector) runShedding(ctx context.Context) {
	var seen *catalogv1.Position
	nextCheck := map[string]time.Time{} // repositories, with the time of the next look
	for wait.Sleep(ctx, shedInterval) {
		c.warn(ctx, c.ForgetClusters(ctx))
		snap := c.Node.Catalog()
		if snap.Partial() == nil || snap.Resyncing() != "" || !c.Node.IsRoot() {
			seen = nil
			clear(nextCheck)
			continue
		}
		after := seen.GetRevision()
		if snap.Position().GetScope() != seen.GetScope() || snap.Position().GetEpoch() != seen.GetEpoch() {
			after = 0
		}
		for rec := range snap.Since(after) {
			nextCheck[rec.GetRepository()] = time.Time{}
		}
		seen = snap.Position()
		var candidates []uint64
		for _, repo := range slices.Sorted(maps.Keys(nextCheck)) {
			if time.Now().Before(nextCheck[repo]) {
				continue
			}
			needless := snap.Needless(repo, seen.GetRevision())
			nextCheck[repo] = time.Now().Add(shedRetryDelay)
			if len(needless) == 0 {
				delete(nextCheck, repo)
			}
			candidates = append(candidates, needless...)
		}
		for batch := range slices.Chunk(candidates, shedBatchSize) { // by repository, since the machine reads each that it names
			c.warn(ctx, c.shed(ctx, seen, batch))
		}
	}
}

// shed proposes to drop those of some records that no member has.
func (c *Collector) shed(ctx context.Context, seen *catalogv1.Position, revisions []uint64) error {
	slices.Sort(revisions)
	change := &catalogv1.Shed{Revisions: c.findUnused(ctx, seen.GetEpoch(), revisions, false), Seen: seen.GetRevision()}
	if len(change.Revisions) == 0 {
		return nil
	}
	_, err := c.Node.ChangeOrReason(ctx, "retention", &catalogv1.Change{Kind: &catalogv1.Change_Shed{Shed: change}})
	return err
}
