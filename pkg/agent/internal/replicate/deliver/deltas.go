package deliver

import (
	"maps"
	"slices"
	"time"

	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// savingInterval is the interval at which a delivery updates its estimate of the bytes that deltas will save.
const savingInterval = 2 * time.Second

// Deltas is the part of package deltas that a delivery uses. A delta is the difference between a new layer and
// a similar layer that the site already has, the base. It crosses the link in place of the new layer.
type Deltas interface {
	// Saving returns how many of a blob's missing bytes are not expected to cross the link.
	Saving(repo, digest string, size int64) int64
	// Delivered records that the registry now has a blob, so that it can be the base of later deltas.
	Delivered(transfer.Request)
}

// reportBytesLeft updates the ref's state with the number of bytes that are still expected to cross the link.
func (d *delivery) reportBytesLeft() {
	left := max(d.progress.bytesLeft.Load(), 0)
	afterDeltas := left - d.progress.deltaSaving.Load()

	// The saving is only an estimate, so report at least one byte while content is missing.
	d.deliverer.Refs.SetBytesLeft(d.ref, max(afterDeltas, min(left, 1)))
}

// updateSaving estimates again how many of the plan's bytes deltas will save, and reports whether the estimate
// has changed.
func (d *delivery) updateSaving(plan reconcile.Plan) (changed bool) {
	var n int64
	for _, stage := range plan.Stages {
		for _, s := range stage {
			if s.Kind == reconcile.FetchBlob && d.deliverer.Deltas != nil {
				n += d.deliverer.Deltas.Saving(d.ref.Repository, s.Digest, d.blobSizes[s.Digest])
			}
		}
	}
	return d.progress.deltaSaving.Swap(n) != n
}

// offerAsBases offers the blobs of a successful delivery as bases for later deltas, whether they were fetched,
// mounted or already present.
func (d *delivery) offerAsBases() {
	for _, digest := range slices.Sorted(maps.Keys(d.blobSizes)) {
		req := d.request(d.targetOf[digest], digest)
		req.Size = d.blobSizes[digest]
		if d.deliverer.Deltas != nil {
			d.deliverer.Deltas.Delivered(req)
		}
	}
}
