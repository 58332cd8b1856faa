package refs

import (
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/transfer"
)

// A delivery that has advanced only pauses when a budget stops the link. It has no worker and no permit then, but it stays in
// the table, and ends by the same rules as one that runs. Otherwise each day's build would discard the last night's work.

func (r *running) isPaused() bool { return r != nil && r.paused.Load() }

// pausesFor reports whether the delivery outlasts an attempt that ends with an error.
func (r *running) pausesFor(err error) bool {
	_, stopped := transfer.StopOf(err)
	return !r.ahead && r.advanced.Load() && (stopped || r.pausedAt > 0 && WaitsFor(err, queue.Permit))
}

// inherit takes over the progress of a paused delivery of the same image, and reports whether that has the same record, too.
func (r *running) inherit(from *running) (resumes bool) {
	if !from.isPaused() || from.image != r.image {
		return false
	}
	r.pausedAt = from.left.Load()
	r.left.Store(r.pausedAt)
	r.advanced.Store(true)
	if from.wanted != r.wanted {
		return false
	}
	r.record = from.record
	r.priority = from.priority
	return true
}

// setLeft notes how many bytes the delivery still has to fetch.
func (r *running) setLeft(n int64) {
	if r.pausedAt > 0 {
		n = min(n, r.pausedAt) // a new plan has not counted the spool's pieces yet
	}
	if before := r.left.Swap(n); n < before {
		r.advanced.Store(true)
	}
}

// ToResume returns the record of a ref's paused delivery if a newer image is wanted in its place, or else nil. A delivery
// that is still wanted continues with the ref's usual attempt.
func (t *Table) ToResume(ref catalog.Ref) *catalogv1.Record {
	view, r := t.deps.Desired, t.get(ref).running
	if !r.isPaused() {
		return nil
	}
	record, wanted := view.Record(ref)
	stillWanted := catalog.TagDigest(wanted) == r.image && view.Keeps(ref)
	if freeze, _ := view.Frozen(record); stillWanted || freeze != nil || view.Shadows(ref.Repository) {
		return nil
	}
	return r.wanted
}

// EndPause forgets the paused delivery of a ref, unless the ref's attempt has ended with another wait for the link.
func (t *Table) EndPause(ref catalog.Ref, result error) {
	t.edit(ref, func(e *entry) {
		if e.running.isPaused() && !e.running.pausesFor(result) {
			e.running = nil
		}
	})
}

// IsReplaced reports whether the delivery of a ref continues although a newer image is wanted in its place.
func (t *Table) IsReplaced(ref catalog.Ref) bool {
	r := t.get(ref).running
	return r != nil && r.replaced.Load()
}

// ImagesUnderway returns the images that running and paused deliveries bring to a repository.
func (t *Table) ImagesUnderway(repo string) (images []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for ref, r := range t.deliveries {
		if ref.Repository == repo {
			images = append(images, r.image)
		}
	}
	return images
}
