package space

import (
	"maps"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
)

// reclaimPlan is what a site gives up for an image. It never includes an image that a tag, a pin, a rollout or a cluster needs.
type reclaimPlan struct {
	spoolBytes       int64     // bytes of idle blobs in the spool
	releaseUndoHolds bool      // the holds of deletions: an undo can fetch their images again
	previousUntil    time.Time // the previous images that tags have left until then
}

// removesImages reports whether more goes than blobs of the spool.
func (s reclaimPlan) removesImages() bool { return s.releaseUndoHolds || !s.previousUntil.IsZero() }

// removesMoreImagesThan compares two results of choose.
func (s reclaimPlan) removesMoreImagesThan(other reclaimPlan) bool {
	return (s.releaseUndoHolds && !other.releaseUndoHolds) || s.previousUntil.After(other.previousUntil)
}

// planReclaim returns the least that frees some bytes, beginning with what is easiest to replace. If everything together is too
// little, it gives up nothing, and returns how many bytes would still be missing.
func planReclaim(shortfall, idleSpool int64, reclaimable registry.Reclaimable) (plan reclaimPlan, missing int64) {
	shortfall = max(shortfall-reclaimable.Garbage, 0)
	plan.spoolBytes = min(shortfall, idleSpool)
	shortfall -= plan.spoolBytes
	if shortfall > 0 && reclaimable.Expendable > 0 {
		plan.releaseUndoHolds = true
		shortfall -= reclaimable.Expendable
	}
	for _, replacedAt := range slices.SortedFunc(maps.Keys(reclaimable.Previous), time.Time.Compare) {
		if shortfall > 0 {
			plan.previousUntil = replacedAt
			shortfall -= reclaimable.Previous[replacedAt]
		}
	}
	if shortfall > 0 {
		return reclaimPlan{}, shortfall
	}
	return plan, 0
}
