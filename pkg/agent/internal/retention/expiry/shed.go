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
	// shedEvery is the time between two looks at the repositories that have changed.
	shedEvery = time.Minute
	// shedAgain is the time after which a repository is looked at again, if a member still had one of its tags.
	shedAgain = 30 * time.Minute
	// shedAtOnce is the most records in one question and one change.
	shedAtOnce = 5000
)

// keepPartial drops the records that a partial catalog no longer needs, until ctx ends. A record leaves only when no
// member has its tag, since a site removes no tag without a record. It also lets clusters expire.
func (c *Collector) keepPartial(ctx context.Context) {
	var seen *catalogv1.Position
	waiting := map[string]time.Time{} // repositories, with the time of the next look
	for wait.Sleep(ctx, shedEvery) {
		c.warn(ctx, c.ForgetClusters(ctx))
		snap := c.Node.Catalog()
		if snap.Partial() == nil || snap.Resyncing() != "" || !c.Node.IsRoot() {
			seen = nil
			clear(waiting)
			continue
		}
		after := seen.GetRevision()
		if snap.Position().GetScope() != seen.GetScope() || snap.Position().GetEpoch() != seen.GetEpoch() {
			after = 0
		}
		for rec := range snap.Since(after) {
			waiting[rec.GetRepository()] = time.Time{}
		}
		seen = snap.Position()
		var asked []uint64
		for _, repo := range slices.Sorted(maps.Keys(waiting)) {
			if time.Now().Before(waiting[repo]) {
				continue
			}
			needless := snap.Needless(repo, seen.GetRevision())
			waiting[repo] = time.Now().Add(shedAgain)
			if len(needless) == 0 {
				delete(waiting, repo)
			}
			asked = append(asked, needless...)
		}
		for part := range slices.Chunk(asked, shedAtOnce) { // by repository, since the machine reads each that it names
			c.warn(ctx, c.shed(ctx, seen, part))
		}
	}
}

// shed proposes to drop those of some records that no member has.
func (c *Collector) shed(ctx context.Context, seen *catalogv1.Position, revisions []uint64) error {
	slices.Sort(revisions)
	change := &catalogv1.Shed{Revisions: c.unused(ctx, seen.GetEpoch(), revisions, false), Seen: seen.GetRevision()}
	if len(change.Revisions) == 0 {
		return nil
	}
	_, err := c.Node.ChangeOrReason(ctx, "retention", &catalogv1.Change{Kind: &catalogv1.Change_Shed{Shed: change}})
	return err
}
