package deliver

import (
	"maps"
	"slices"
	"time"

	"github.com/fanout-io/fanout/pkg/reconcile"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// savingEvery is how often a delivery asks what deltas will save.
const savingEvery = 2 * time.Second

// Deltas is what a delivery needs of package deltas.
type Deltas interface {
	// Saving returns how many of a blob's missing bytes are not expected to cross the link.
	Saving(repo, digest string, size int64) int64
	// Delivered notes a blob that the registry has now.
	Delivered(transfer.Request)
}

// reportLeft reports the bytes that are still expected to cross the link.
func (d *delivery) reportLeft() {
	n := max(d.progress.bytesLeft.Load(), 0)
	d.site.Refs.SetBytesLeft(d.ref, max(n-d.progress.deltaSaving.Load(), min(n, 1)))
}

// updateSaving asks how many bytes of a plan deltas are expected to save, and reports whether that has changed.
func (d *delivery) updateSaving(plan reconcile.Plan) bool {
	var n int64
	for _, stage := range plan.Stages {
		for _, s := range stage {
			if s.Kind == reconcile.FetchBlob && d.site.Deltas != nil {
				n += d.site.Deltas.Saving(d.ref.Repository, s.Digest, d.blobSizes[s.Digest])
			}
		}
	}
	return d.progress.deltaSaving.Swap(n) != n
}

// offerAsBases notes the blobs of a delivery that has succeeded, however they came.
func (d *delivery) offerAsBases() {
	for _, digest := range slices.Sorted(maps.Keys(d.blobSizes)) {
		req := d.request(d.targetOf[digest], digest)
		req.Size = d.blobSizes[digest]
		if d.site.Deltas != nil {
			d.site.Deltas.Delivered(req)
		}
	}
}
