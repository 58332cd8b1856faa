package refs

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// A delivery that has advanced only pauses when a budget stops the link. It has no worker and no permit then, but it stays in
// the table, and ends by the same rules as one that runs. Otherwise each day's build would discard the last night's work.

func (r *activeDelivery) isPaused() bool { return r != nil && r.paused.Load() }

// pausesFor reports whether the delivery outlasts an attempt that ends with an error.
func (r *activeDelivery) pausesFor(err error) bool {
	_, isLinkStopped := transfer.StopOf(err)
	return !r.ahead && r.hasAdvanced.Load() && (isLinkStopped || r.bytesLeftAtPause > 0 && WaitsFor(err, queue.Permit))
}

// inherit takes over the progress of a paused delivery of the same image, and reports whether that has the same record, too.
func (r *activeDelivery) inherit(previous *activeDelivery) (resumes bool) {
	if !previous.isPaused() || previous.image != r.image {
		return false
	}
	r.bytesLeftAtPause = previous.bytesLeft.Load()
	r.bytesLeft.Store(r.bytesLeftAtPause)
	r.hasAdvanced.Store(true)
	if previous.wanted != r.wanted {
		return false
	}
	r.record = previous.record
	r.priority = previous.priority
	return true
}

// setBytesLeft notes how many bytes the delivery still has to fetch.
func (r *activeDelivery) setBytesLeft(n int64) {
	if r.bytesLeftAtPause > 0 {
		n = min(n, r.bytesLeftAtPause) // a new plan has not counted the spool's pieces yet
	}
	if before := r.bytesLeft.Swap(n); n < before {
		r.hasAdvanced.Store(true)
	}
}

// RecordToResume returns the record of a ref's paused delivery if a newer image is wanted in its place, or else nil. A delivery
// that is still wanted continues with the ref's usual attempt.
func (t *Table) RecordToResume(ref catalog.Ref) *catalogv1.Record {
	view, delivery := t.deps.Desired, t.get(ref).delivery
	if !delivery.isPaused() {
		return nil
	}
	record, wanted := view.Record(ref)
	stillWanted := catalog.TagDigest(wanted) == delivery.image && view.Keeps(ref)
	if freeze, _ := view.Frozen(record); stillWanted || freeze != nil || view.Shadows(ref.Repository) {
		return nil
	}
	return delivery.wanted
}

// EndPause forgets the paused delivery of a ref, unless the ref's attempt has ended with another wait for the link.
func (t *Table) EndPause(ref catalog.Ref, result error) {
	t.edit(ref, func(e *entry) {
		if e.delivery.isPaused() && !e.delivery.pausesFor(result) {
			e.delivery = nil
		}
	})
}

// IsReplaced reports whether the delivery of a ref continues although a newer image is wanted in its place.
func (t *Table) IsReplaced(ref catalog.Ref) bool {
	r := t.get(ref).delivery
	return r != nil && r.replaced.Load()
}

// ImagesUnderway returns the images that running and paused deliveries bring to a repository.
func (t *Table) ImagesUnderway(repo string) (images []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for ref, delivery := range t.deliveries {
		if ref.Repository == repo {
			images = append(images, delivery.image)
		}
	}
	return images
}
