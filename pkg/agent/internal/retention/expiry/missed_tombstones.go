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

// searchState is what applyMissed remembers from one pass to the next.
type searchState struct {
	progress searchProgress
	// saved is the progress that is in the store.
	saved searchProgress
	// searchedAt is the time of the last successful search.
	searchedAt time.Time
	// missed contains the tombstones that this search has found, and that are not applied yet.
	missed map[catalog.Ref]*catalogv1.Record
}

// applyMissed finds the tombstones that were pruned before this site applied them, and has the reconciler
// remove their tags. It runs until ctx ends. A search reads the stored states of all refs, so its progress is
// saved to avoid repeating it after a restart.
func (c *Collector) applyMissed(ctx context.Context) {
	var saved searchProgress
	if err := c.Store.ReadValue(searchProgressKey, &saved); err != nil {
		c.warn(ctx, err)
		saved = searchProgress{}
	}
	state := &searchState{progress: saved, saved: saved}

	pause := time.Second
	for wait.Sleep(ctx, pause) {
		snap := c.Node.Catalog()
		if err := c.advanceSearch(ctx, state, snap); err != nil {
			c.warn(ctx, err)
			pause = min(max(2*pause, missedCheckInterval), maxMissedRetryDelay)
			continue
		}
		pause = missedCheckInterval

		state.missed = c.dropApplied(state.missed)
		c.Desired.SetMissed(state.missed)
		c.warn(ctx, c.saveProgressIfNeeded(state, snap))
	}
}

// advanceSearch brings the progress up to the catalog in snap. If tombstones may be missing, it searches for
// them first, and queues their refs.
func (c *Collector) advanceSearch(ctx context.Context, state *searchState, snap *catalog.Snapshot) error {
	pos := snap.Position()
	if !state.progress.appliesTo(snap) {
		state.progress = searchProgress{Epoch: pos.GetEpoch(), Scope: pos.GetScope()}
		state.missed = nil
	}
	if !desired.IsComplete(snap) {
		return nil // Records are still arriving, so a tag without one means nothing yet.
	}

	if state.needsSearch(snap) {
		found, err := c.findMissed(ctx, snap)
		if err != nil {
			return err
		}
		c.queueMissed(found)
		state.missed = found
		state.progress.Early = snap.PrunedEarly()
		state.searchedAt = time.Now()
	}

	// All tombstones up to now were either found by a search, or are still in the catalog.
	state.progress.Seen = pos.GetRevision()
	return nil
}

// needsSearch reports whether the catalog in snap may have pruned a tombstone that this site has not applied.
func (s *searchState) needsSearch(snap *catalog.Snapshot) bool {
	if s.progress.Seen < snap.Pruned() {
		return true // The catalog is pruned beyond the revision that this site has seen.
	}

	// An early prune may have removed a tombstone that this site has seen, but was still failing to apply.
	hasNewEarlyPrune := s.progress.Early != snap.PrunedEarly()
	return hasNewEarlyPrune && time.Since(s.searchedAt) > minSearchInterval
}

// queueMissed shows the missed tombstones to the reconciler as if the catalog still had them, and queues their
// refs.
func (c *Collector) queueMissed(missed map[catalog.Ref]*catalogv1.Record) {
	c.Desired.SetMissed(missed)
	for ref, rec := range missed {
		c.Refs.Want(ref, rec.GetRevision())
		c.Queue.Renew(queue.KeyOf(ref))
	}
}

// saveProgressIfNeeded writes the progress to the store, if that spares a restarted agent a search.
func (c *Collector) saveProgressIfNeeded(state *searchState, snap *catalog.Snapshot) error {
	if len(state.missed) > 0 || !state.progress.covers(snap) {
		return nil // Work is left, which a restarted agent must find again.
	}
	if state.saved.covers(snap) {
		return nil // The saved progress is recent enough.
	}

	if err := c.Store.WriteValue(searchProgressKey, state.progress); err != nil {
		return err
	}
	state.saved = state.progress
	return nil
}

// findMissed asks headquarters for the tombstones that this site may have missed. It asks about the delivered
// tags that have no record, in the repositories to which the group subscribes.
func (c *Collector) findMissed(ctx context.Context, snap *catalog.Snapshot) (map[catalog.Ref]*catalogv1.Record, error) {
	// delivered has each such tag with the revision of the record that this site has applied (Base), or began to
	// apply (Intent).
	delivered := map[catalog.Ref]uint64{}
	err := c.Refs.Each(func(ref catalog.Ref, st refs.Stored) bool {
		st = st.InEpochOf(snap)
		revision := max(st.BaseRevision, st.IntentRevision)
		isDelivered := st.TagMayExist() && revision > 0
		if isDelivered && mayHavePrunedTombstone(snap, ref, revision) {
			delivered[ref] = revision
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

// mayHavePrunedTombstone reports whether the catalog may have pruned the tombstone of a tag that was delivered
// at the given revision.
func mayHavePrunedTombstone(snap *catalog.Snapshot, ref catalog.Ref, revision uint64) bool {
	if revision >= snap.Pruned() {
		return false // A tombstone would be newer than the delivery, and so would not be pruned yet.
	}
	if _, hasRecord := snap.Get(ref); hasRecord {
		return false
	}
	// The demand has the repositories that the group requests from its parent. Others have no records anyway.
	return catalog.MatchScope(snap.Demand(), ref.Repository)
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
