package space

import (
	"maps"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
)

// reclaimPlan describes what a site removes, in addition to garbage, to make room for an image. It never
// includes an image that a tag, a pin, a rollout or a cluster needs.
type reclaimPlan struct {
	// spoolBytes is the number of bytes of idle blobs to evict from the spool.
	spoolBytes int64
	// releaseUndoHolds is true if the holds that keep the images of deleted tags are released. An undo of the
	// deletion can fetch such an image again.
	releaseUndoHolds bool
	// previousUntil selects previous images, which are the images that tags pointed to before they moved. The plan
	// removes the previous images of the tags that moved at or before this time. It is zero if all of them stay.
	previousUntil time.Time
}

// removesImages reports whether the plan removes images from the registry, and not only blobs from the spool.
func (p reclaimPlan) removesImages() bool { return p.releaseUndoHolds || !p.previousUntil.IsZero() }

// removesMoreImagesThan reports whether the plan removes images that the other plan keeps. Both plans must
// come from planReclaim.
func (p reclaimPlan) removesMoreImagesThan(other reclaimPlan) bool {
	if p.releaseUndoHolds && !other.releaseUndoHolds {
		return true
	}
	return p.previousUntil.After(other.previousUntil)
}

// planReclaim returns the smallest plan that frees shortfall bytes. It starts with the content that is easiest
// to replace: garbage, then the idleSpool bytes of idle blobs in the spool, then the holds for undo, and then
// previous images, oldest first.
//
// If all of that together is not enough, it returns an empty plan, and the number of bytes that would still be
// missing.
func planReclaim(shortfall, idleSpool int64, reclaimable registry.Reclaimable) (plan reclaimPlan, missing int64) {
	shortfall = max(shortfall-reclaimable.Garbage, 0)
	plan.spoolBytes = min(shortfall, idleSpool)
	shortfall -= plan.spoolBytes

	// Expendable is the size of the images that only the holds for undo protect.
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
