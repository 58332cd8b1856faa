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

const (
	// missedCheckInterval is the time between two checks whether tombstones were missed.
	missedCheckInterval = 15 * time.Second
	// maxMissedRetryDelay is the longest wait after headquarters could not be asked.
	maxMissedRetryDelay = 10 * time.Minute
	// minSearchInterval is the least time between two searches because of the group's own early prunes.
	minSearchInterval = 6 * time.Hour
	// searchProgressKey is the key in the store of the last checked that left nothing to remove.
	searchProgressKey = "tombstones-checked"
)

// searchProgress says how far this site has looked for missed tombstones.
type searchProgress struct {
	Epoch, Scope string // of the catalog's position
	Seen         uint64 // the catalog had the tombstones of all refs that were deleted before, or a search found them
	Early        uint64 // the group's last early prune at the last search
}

// covers reports whether a catalog needs no further search.
func (k searchProgress) covers(snap *catalog.Snapshot) bool {
	pos := snap.Position()
	return k.Epoch == pos.GetEpoch() && k.Scope == pos.GetScope() && k.Seen >= snap.Pruned() && k.Early == snap.PrunedEarly()
}

// applyMissed lets the keeper remove the tags whose tombstones were pruned before this site applied them, until ctx ends.
// A search reads all stored states, so it stores how far it has looked.
func (c *Collector) applyMissed(ctx context.Context) {
	var stored searchProgress
	if err := c.Store.ReadValue(searchProgressKey, &stored); err != nil {
		c.warn(ctx, err)
		stored = searchProgress{}
	}
	var missed map[catalog.Ref]*catalogv1.Record
	var searchedAt time.Time
	progress := stored
	for pause := time.Second; wait.Sleep(ctx, pause); {
		snap := c.Node.Catalog()
		// A search skips what the group does not subscribe to, so it says nothing about another scope.
		if p := snap.Position(); p.GetEpoch() != progress.Epoch || p.GetScope() != progress.Scope {
			progress = searchProgress{Epoch: p.GetEpoch(), Scope: p.GetScope()}
			missed = nil
		}
		// A member that runs may have failed to apply a tombstone until its group pruned it.
		if desired.IsComplete(snap) && (progress.Seen < snap.Pruned() || progress.Early != snap.PrunedEarly() && time.Since(searchedAt) > minSearchInterval) {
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
		if desired.IsComplete(snap) {
			progress.Seen = snap.Position().GetRevision()
		}
		missed = c.stillMissed(missed)
		pause = missedCheckInterval
		c.Desired.SetMissed(missed)
		// A start must find again what is not removed yet. Seen moves often, so only a write that saves a search is done.
		if len(missed) == 0 && progress.covers(snap) && !stored.covers(snap) {
			err := c.Store.WriteValue(searchProgressKey, progress)
			c.warn(ctx, err)
			if err == nil {
				stored = progress
			}
		}
	}
}

// findMissed returns the tombstones of the tags that this site has delivered, and whose records are gone although the
// group subscribes to them.
func (c *Collector) findMissed(ctx context.Context, snap *catalog.Snapshot) (map[catalog.Ref]*catalogv1.Record, error) {
	delivered := map[catalog.Ref]uint64{}
	err := c.Refs.Each(func(ref catalog.Ref, st refs.Stored) bool {
		st = st.InEpochOf(snap)
		if revision := max(st.BaseRevision, st.IntentRevision); st.TagMayExist() && revision > 0 && revision < snap.Pruned() {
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

// stillMissed returns the tombstones that are not applied yet, and forgets the refs of the others.
func (c *Collector) stillMissed(missed map[catalog.Ref]*catalogv1.Record) map[catalog.Ref]*catalogv1.Record {
	remaining := map[catalog.Ref]*catalogv1.Record{}
	for ref, rec := range missed {
		if _, pushed := c.Node.Catalog().Get(ref); pushed {
			continue
		}
		if st, err := c.Refs.Stored(ref); err != nil || st.TagMayExist() || c.Refs.Pending(ref) != nil || c.Refs.Forget(ref) != nil {
			remaining[ref] = rec
		}
	}
	return remaining
}
