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
func (dr *Deliverer) keepReviewing(ctx context.Context, wanted *catalogv1.Record) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	r := &reviewer{deliverer: dr, wanted: wanted}
	if dr.Refs.IsReplaced(catalog.RefOf(wanted)) {
		// Review at once: while a budget stops the link, the attempt ends before the first interval has
		// passed.
		r.review(ctx)
	}
	stopRepeating := wait.Repeat(ctx, reviewInterval, func() { r.review(ctx) })
	return func() {
		cancel()
		stopRepeating()
	}
}

// reviewer reviews one running delivery.
type reviewer struct {
	deliverer *Deliverer
	wanted    *catalogv1.Record // the record that is being delivered
	// successor has the manifests of the last newer image of the same ref that was seen, or is nil. It never runs.
	successor *delivery
}

// review tells the table what it needs to decide whether the delivery continues.
func (r *reviewer) review(ctx context.Context) {
	dr := r.deliverer
	ref := catalog.RefOf(r.wanted)

	// Newer tags may have pushed this one out of the tags that the group keeps.
	dr.Refs.ReviewKept(ref)
	if dr.Refs.GoesFirst(ref) {
		dr.reorder()
	}

	// If the tag itself has moved on to another image, the decision depends on how much of that one is missing.
	_, current := dr.Desired.Record(ref)
	image := catalog.TagDigest(current)
	if image == "" || image == catalog.TagDigest(r.wanted) {
		return
	}
	if err := r.gatherSuccessor(ctx, current); err != nil {
		return // without these manifests, only the running delivery can succeed, so it continues
	}
	dr.Refs.ReviewMoved(ref, r.successor.missingBytes())
}

// gatherSuccessor reads the manifests of a record's image into r.successor, unless they are there already.
func (r *reviewer) gatherSuccessor(ctx context.Context, record *catalogv1.Record) error {
	if r.successor != nil && catalog.TagDigest(r.successor.wanted) == catalog.TagDigest(record) {
		return nil
	}

	ref := catalog.RefOf(r.wanted)
	d := newDelivery(r.deliverer, order{kind: kindGatherOnly, ref: ref, wanted: record, workerRef: ref})
	if err := d.gather(ctx); err != nil {
		return err
	}
	r.successor = d
	return nil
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
