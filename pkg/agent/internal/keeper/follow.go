package keeper

import (
	"context"

	"github.com/fanout-io/fanout/pkg/agent/internal/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/work"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// FollowCatalog puts every ref whose record changed into the queue until ctx ends. It starts with all
// records. For those that were delivered before, no request to the registry is needed.
func (k *Keeper) FollowCatalog(ctx context.Context) {
	changes, stop := k.Node.Watch()
	defer stop()
	var seen uint64
	var epoch, scope string
	var keep uint32
	taken := k.TakenOver()
	deletions, freezes := deletionWatch{}, freezeWatch{}
	// The first sweep checks only the records that are here now, and the store says that later ones were delivered.
	_, err := k.Store.Value(history.BaselineKey)
	partial := err == nil && !isComplete(k.Node.Catalog())
	for {
		snap := k.Node.Catalog()
		if partial && isComplete(snap) {
			partial = false
			k.History.Stale.Set()
		}
		deletions.update(k, snap)
		freezes.update(k, snap)
		ended := func(ref catalog.Ref) bool { return snap.ActiveRollout(ref) == nil }
		for _, ref := range k.Publisher.UnderRollout.Take(ended) {
			k.Queue.Add(work.KeyOf(ref))
		}
		pos := snap.Position()
		replaced := pos.GetEpoch() != epoch || pos.GetScope() != scope
		if replaced {
			// Records with old revisions may be new here, so all are read.
			epoch, scope, seen = pos.GetEpoch(), pos.GetScope(), 0
		}
		if snap.Keep() != keep {
			keep, seen = snap.Keep(), 0
		}
		if now := k.TakenOver(); now != taken { // each ref may need another treatment
			taken, seen = now, 0
			k.Progress.Touch()
		}
		changed := map[string]bool{}
		for rec := range snap.Since(seen) {
			if snap.EpochOf(rec) != "" { // else it is not complete yet, or about to be replaced
				k.QueueRecord(snap, rec)
				changed[rec.GetRepository()] = true
			}
		}
		k.QueueKept(snap, changed)
		if snap.Resyncing() == "" {
			if replaced {
				k.Progress.Retain(func(ref catalog.Ref) bool {
					_, ok := snap.Get(ref)
					return ok
				})
			}
			seen = pos.GetRevision()
			k.Progress.Seen(seen, k.Node.Received(snap))
		}
		select {
		case <-ctx.Done():
			return
		case <-changes:
		}
	}
}

// isComplete reports whether the group has received a catalog, and all of it.
func isComplete(snap *catalog.Snapshot) bool {
	return snap.Position().GetEpoch() != "" && snap.Resyncing() == ""
}
