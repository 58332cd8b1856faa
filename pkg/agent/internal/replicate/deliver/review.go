package deliver

import (
	"context"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// reviewInterval is the interval at which a running delivery is checked for whether it should continue to use the
// link.
const reviewInterval = time.Second

// keepReviewing regularly lets refs.Table decide whether the delivery of wanted should continue, until stop is
// called. The table may end the delivery, or change its rank on the link, if newer images have been published.
//
// If the record of the ref has moved on to another image, keepReviewing reads the manifests of that successor,
// and reports to the table how many of its bytes are missing.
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
			d := newDelivery(dr, order{kind: kindGatherOnly, ref: ref, wanted: next, workerRef: ref})
			if d.gather(ctx) != nil {
				// Without these manifests, only the running delivery can succeed, so it continues.
				return
			}
			successor = d
		}
		dr.Refs.ReviewMoved(ref, successor.missingBytes())
	}

	if dr.Refs.IsReplaced(ref) {
		// Review at once: while a budget stops the link, the attempt ends before the first interval has
		// passed.
		review()
	}
	stopRepeating := wait.Repeat(ctx, reviewInterval, review)
	return func() {
		cancel()
		stopRepeating()
	}
}

// reorder calls Reorder at most once a second. The call is needed because a blob that waits for the link does
// not notice that the rank of its image has risen.
func (dr *Deliverer) reorder() {
	now := time.Now().Unix()
	previous := dr.lastReorder.Swap(now)
	if previous != now {
		dr.Reorder()
	}
}

// missingBytes returns how many bytes of the gathered blobs are neither in the registry nor in the spool. It
// ignores the expected saving from deltas: if that estimate were too high, each new image of a tag could end
// the delivery of the one before it.
func (d *delivery) missingBytes() (n int64) {
	for digest, size := range d.blobSizes {
		if repos, _ := d.deliverer.Store.BlobRepositories(digest); len(repos) == 0 {
			// The status is zero if the spool does not have the blob.
			status, _ := d.deliverer.Store.Spool().Stat(digest)
			n += max(size-status.Received, 0)
		}
	}
	return n
}

// SignsUnderway reports whether a ref is the signature of an image that is being delivered, or of one of its
// platforms. That image may still get its tag although the group no longer keeps it, and clusters must then be
// able to verify it.
func (dr *Deliverer) SignsUnderway(ref catalog.Ref) bool {
	signed := catalog.SignedDigest(ref.Tag)
	return signed != "" && slices.ContainsFunc(dr.Refs.ImagesUnderway(ref.Repository), func(image string) bool {
		return image == signed || slices.Contains(dr.Refs.Children(image), signed)
	})
}
