package deliver

import (
	"context"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// reviewEvery is how often a delivery asks whether it is still worth the link.
const reviewEvery = time.Second

// keepReviewing lets the table review the delivery of a record regularly, until stop is called. If the tag has moved on,
// it finds out how much the new image lacks.
func (dr *Deliverer) keepReviewing(ctx context.Context, wanted *catalogv1.Record) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	ref := catalog.RefOf(wanted)
	var successor *delivery
	review := func() {
		dr.Refs.ReviewKept(ref)
		if dr.Refs.GoesFirst(ref) {
			dr.reorder()
		}
		_, next := dr.Desired.Record(ref)
		image := catalog.TagDigest(next)
		if image == "" || image == catalog.TagDigest(wanted) {
			return
		}
		if successor == nil || catalog.TagDigest(successor.wanted) != image {
			d := newDelivery(dr, order{kind: kindGatherOnly, ref: ref, wanted: next, worker: ref})
			if d.gather(ctx) != nil {
				return // the running delivery is the only one that can arrive
			}
			successor = d
		}
		dr.Refs.ReviewMoved(ref, successor.missingBytes())
	}
	if dr.Refs.IsReplaced(ref) {
		review() // while the link is stopped, the attempt ends before the first interval
	}
	stopRepeating := wait.Repeat(ctx, reviewEvery, review)
	return func() {
		cancel()
		stopRepeating()
	}
}

// reorder calls Reorder at most once a second. A blob that waits for its turn does not notice that its image has advanced.
func (dr *Deliverer) reorder() {
	if now := time.Now().Unix(); dr.lastReorder.Swap(now) != now {
		dr.Reorder()
	}
}

// missingBytes returns how many bytes of the gathered blobs are neither in the registry nor in the spool. It expects no saving
// from deltas: if they then saved less, each push could overtake the one before it.
func (d *delivery) missingBytes() (n int64) {
	for digest, size := range d.blobSizes {
		if repos, _ := d.site.Store.BlobRepositories(digest); len(repos) == 0 {
			status, _ := d.site.Store.Spool().Stat(digest) // zero if it is not there
			n += max(size-status.Received, 0)
		}
	}
	return n
}

// SignsUnderway reports whether a ref is the signature of an image that is being delivered. That image may get its tag
// although it is no longer kept, and clusters must be able to verify it then.
func (dr *Deliverer) SignsUnderway(ref catalog.Ref) bool {
	signed := catalog.SignedDigest(ref.Tag)
	return signed != "" && slices.ContainsFunc(dr.Refs.ImagesUnderway(ref.Repository), func(image string) bool {
		return image == signed || slices.Contains(dr.Refs.Children(image), signed)
	})
}
