package refs

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// When a budget stops the link, a delivery that has already received bytes does not end, but pauses. A paused
// delivery has no worker, and no permit (the queue's permission to fetch content). But it stays in the table,
// and a newer image ends it only if it would end a running delivery, too (see running.go). Otherwise, at a
// site whose link is open only at night, each day's build would discard the work of the last night.
//
// The next attempt for the ref starts a new activeDelivery, which inherits the progress of the paused one.

// isPaused reports whether the delivery is paused. It returns false for a nil receiver.
func (d *activeDelivery) isPaused() bool { return d != nil && d.paused.Load() }

// shouldPauseAfter reports whether the delivery pauses, instead of ending, after an attempt that returned err.
func (d *activeDelivery) shouldPauseAfter(err error) bool {
	if d.ahead {
		return false // it only fetches content ahead of the tag
	}
	if !d.hasAdvanced.Load() {
		return false // no bytes have arrived, so there is no work to lose
	}
	if _, isLinkStopped := transfer.StopOf(err); isLinkStopped {
		return true
	}

	// A delivery that was paused stays paused while it waits for a new permit.
	wasPaused := d.bytesLeftAtPause > 0
	return wasPaused && WaitsFor(err, queue.Permit)
}

// inherit copies the progress of the previous delivery of the ref, if that is paused and fetches the same
// image. previous may be nil. If both deliveries also have the same record, d resumes the previous delivery,
// and takes over its priority.
func (d *activeDelivery) inherit(previous *activeDelivery) (resumes bool) {
	if !previous.isPaused() || previous.image != d.image {
		return false
	}

	d.bytesLeftAtPause = previous.bytesLeft.Load()
	d.bytesLeft.Store(d.bytesLeftAtPause)
	d.hasAdvanced.Store(true)
	// RecordToResume returns the very record of the paused delivery, so the pointers are compared.
	if previous.wanted != d.wanted {
		return false
	}

	d.record = previous.record
	d.priority = previous.priority
	return true
}

// setBytesLeft notes how many bytes the delivery still has to fetch.
func (d *activeDelivery) setBytesLeft(n int64) {
	if d.bytesLeftAtPause > 0 {
		// The new plan of a resumed delivery has not yet counted the pieces in the spool, so n may be too
		// high. Limit n to the value at the pause.
		n = min(n, d.bytesLeftAtPause)
	}
	if before := d.bytesLeft.Swap(n); n < before {
		d.hasAdvanced.Store(true)
	}
}

// RecordToResume returns the record of a ref's paused delivery, if that delivery must be resumed although a
// newer image is wanted in its place. Otherwise it returns nil.
func (t *Table) RecordToResume(ref catalog.Ref) *catalogv1.Record {
	view := t.deps.Desired
	delivery := t.get(ref).delivery
	if !delivery.isPaused() {
		return nil
	}

	record, wanted := view.Record(ref)
	if catalog.TagDigest(wanted) == delivery.image && view.Keeps(ref) {
		return nil // the image is still wanted, so the usual attempt for the ref continues its delivery
	}
	if freeze, _ := view.Frozen(record); freeze != nil || view.Shadows(ref.Repository) {
		return nil // the tag must not move during a freeze, or in shadow mode
	}
	return delivery.wanted
}

// EndPause forgets the paused delivery of a ref after an attempt, unless the result of the attempt pauses it
// again.
func (t *Table) EndPause(ref catalog.Ref, result error) {
	t.edit(ref, func(e *entry) {
		if e.delivery.isPaused() && !e.delivery.shouldPauseAfter(result) {
			e.delivery = nil
		}
	})
}

// IsReplaced reports whether the delivery of a ref continues although a newer image is wanted in its place.
func (t *Table) IsReplaced(ref catalog.Ref) bool {
	delivery := t.get(ref).delivery
	return delivery != nil && delivery.replaced.Load()
}

// ImagesUnderway returns the digests of the images that running and paused deliveries fetch for a repository.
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
