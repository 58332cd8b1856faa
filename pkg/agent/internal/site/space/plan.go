package space

import (
	"maps"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
)

// sacrifice is what a site gives up for an image. It never includes an image that a tag, a pin, a rollout or a cluster needs.
type sacrifice struct {
	spool         int64     // bytes of idle blobs in the spool
	undo          bool      // the holds of deletions: an undo can fetch their images again
	previousUntil time.Time // the previous images that tags have left until then
}

// removesImages reports whether more goes than blobs of the spool.
func (s sacrifice) removesImages() bool { return s.undo || !s.previousUntil.IsZero() }

// removesMoreImagesThan compares two results of choose.
func (s sacrifice) removesMoreImagesThan(other sacrifice) bool {
	return (s.undo && !other.undo) || s.previousUntil.After(other.previousUntil)
}

// choose returns the least that frees some bytes, beginning with what is easiest to replace. If everything together is too
// little, it gives up nothing, and returns how many bytes would still be missing.
func choose(lack, idleSpool int64, r registry.Reclaimable) (s sacrifice, missing int64) {
	lack = max(lack-r.Garbage, 0)
	s.spool = min(lack, idleSpool)
	lack -= s.spool
	if lack > 0 && r.Expendable > 0 {
		s.undo = true
		lack -= r.Expendable
	}
	for _, left := range slices.SortedFunc(maps.Keys(r.Previous), time.Time.Compare) {
		if lack > 0 {
			s.previousUntil = left
			lack -= r.Previous[left]
		}
	}
	if lack > 0 {
		return sacrifice{}, lack
	}
	return s, 0
}
