package expiry

import (
	"context"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A tombstone is the record of a deleted tag. The catalog may prune a tombstone before every site has applied it, for
// example if a site was offline for a long time. Such a site has missed the tombstone, and would keep the tag forever.
// So it searches for delivered tags that have no record, and asks headquarters for their tombstones.

const (
	// missedCheckInterval is the time between two checks for missed tombstones.
	missedCheckInterval = 15 * time.Second
	// maxMissedRetryDelay is the longest wait after a failed request to headquarters.
	maxMissedRetryDelay = 10 * time.Minute
	// minSearchInterval limits how often an early prune in this group causes a search. An early prune removes
	// tombstones without waiting for every site.
	minSearchInterval = 6 * time.Hour
	// searchProgressKey is the store's key for the last searchProgress that left no tag to remove.
	searchProgressKey = "tombstones-checked"
)

// searchProgress records how far this site has searched for missed tombstones. It is saved in the store.
type searchProgress struct {
	// Epoch is the catalog's epoch, and Scope is the hash of the repositories that the group gets. The other
	// fields are valid only while both stay the same.
	Epoch, Scope string
	// Seen is the revision up to which this site has seen every tombstone, either in its catalog or through a
	// search.
	Seen uint64
	// Early is the revision of the group's last early prune (one that did not wait for every site) at the time
	// of the last search.
	Early uint64
}

// covers reports whether the catalog in snap needs no further search.
func (p searchProgress) covers(snap *catalog.Snapshot) bool {
	if !p.appliesTo(snap) {
		return false
	}
	return p.Seen >= snap.Pruned() && p.Early == snap.PrunedEarly()
}

// appliesTo reports whether p was made for the epoch and the scope of the catalog in snap.
func (p searchProgress) appliesTo(snap *catalog.Snapshot) bool {
	pos := snap.Position()
	return p.Epoch == pos.GetEpoch() && p.Scope == pos.GetScope()
}

// applyMissed finds the tombstones that were pruned before this site applied them, and has the reconciler
// remove their tags. It runs until ctx ends. A search reads the stored states of all refs, so its progress is
// saved to avoid repeating it after a restart.
//
// Each pass searches if necessary, drops the tombstones that are applied by now, and saves the progress if none is
// left. Desired.SetMissed makes the tombstones visible to the reconciler, as if the catalog still had them.
func (c *Collector) applyMissed(ctx context.Context) {
	var savedProgress searchProgress
	if err := c.Store.ReadValue(searchProgressKey, &savedProgress); err != nil {
		c.warn(ctx, err)
		savedProgress = searchProgress{}
	}

	var missed map[catalog.Ref]*catalogv1.Record
	var searchedAt time.Time
	progress := savedProgress
	for pause := time.Second; wait.Sleep(ctx, pause); {
		snap := c.Node.Catalog()

		// A search covers only the repositories that the group gets, and Scope is their hash. So start again
		// if Scope or the epoch has changed.
		if !progress.appliesTo(snap) {
			pos := snap.Position()
			progress = searchProgress{Epoch: pos.GetEpoch(), Scope: pos.GetScope()}
			missed = nil
		}

		// Tombstones may be missing if they were pruned beyond the revision that this site has seen.
		isBehindPrune := progress.Seen < snap.Pruned()
		// The group may have pruned a tombstone early, while this site was online but still failing to apply
		// it. So an early prune also causes a search.
		isRecheckDue := progress.Early != snap.PrunedEarly() && time.Since(searchedAt) > minSearchInterval
		needsSearch := isBehindPrune || isRecheckDue
		if desired.IsComplete(snap) && needsSearch {
			found, err := c.findMissed(ctx, snap)
			if err != nil {
				c.warn(ctx, err)
				pause = min(max(2*pause, missedCheckInterval), maxMissedRetryDelay)
				continue
			}

			c.Desired.SetMissed(found)
			for ref, rec := range found {
				c.Refs.Want(ref, rec.GetRevision())
				c.Queue.Renew(queue.KeyOf(ref))
			}
			missed = found
			progress.Early = snap.PrunedEarly()
			searchedAt = time.Now()
		}
		// All tombstones up to now were either found by a search, or are still in the catalog.
		if desired.IsComplete(snap) {
			progress.Seen = snap.Position().GetRevision()
		}

		missed = c.dropApplied(missed)
		pause = missedCheckInterval
		c.Desired.SetMissed(missed)

		// Save the progress only when all missed tombstones are applied, because a restarted agent must find
		// the remaining ones again. Seen changes often, so also skip the write while savedProgress is recent
		// enough to avoid a search.
		if len(missed) == 0 && progress.covers(snap) && !savedProgress.covers(snap) {
			err := c.Store.WriteValue(searchProgressKey, progress)
			c.warn(ctx, err)
			if err == nil {
				savedProgress = progress
			}
		}
	}
}

// findMissed asks headquarters for the tombstones that this site may have missed. It asks about the delivered
// tags that have no record, in the repositories to which the group subscribes.
func (c *Collector) findMissed(ctx context.Context, snap *catalog.Snapshot) (map[catalog.Ref]*catalogv1.Record, error) {
	// Collect each such tag with the revision of the record that this site has applied (Base), or began to
	// apply (Intent). A pruned tombstone must be newer than that revision, so the revision must lie before
	// snap.Pruned. snap.Demand has the patterns of the repositories that the group requests from its parent.
	delivered := map[catalog.Ref]uint64{}
	err := c.Refs.Each(func(ref catalog.Ref, st refs.Stored) bool {
		st = st.InEpochOf(snap)
		revision := max(st.BaseRevision, st.IntentRevision)
		if st.TagMayExist() && revision > 0 && revision < snap.Pruned() {
			if _, ok := snap.Get(ref); !ok && catalog.MatchScope(snap.Demand(), ref.Repository) {
				delivered[ref] = revision
			}
		}
		return ctx.Err() == nil
	})
	if err != nil {
		return nil, err
	}

	tombstones, err := c.Node.Tombstones(ctx, delivered)
	found := map[catalog.Ref]*catalogv1.Record{}
	for _, rec := range tombstones {
		found[catalog.RefOf(rec)] = rec
	}
	return found, err
}

// dropApplied returns the tombstones in missed that are not applied yet. For each tombstone that is applied,
// it removes the stored state of the ref. It leaves out the refs that were pushed again.
func (c *Collector) dropApplied(missed map[catalog.Ref]*catalogv1.Record) map[catalog.Ref]*catalogv1.Record {
	remaining := map[catalog.Ref]*catalogv1.Record{}
	for ref, rec := range missed {
		if _, pushed := c.Node.Catalog().Get(ref); pushed {
			continue
		}

		st, err := c.Refs.Stored(ref)
		isApplied := err == nil && !st.TagMayExist() && c.Refs.Pending(ref) == nil
		if !isApplied {
			remaining[ref] = rec
			continue
		}
		if err := c.Refs.Forget(ref); err != nil {
			remaining[ref] = rec
		}
	}
	return remaining
}
