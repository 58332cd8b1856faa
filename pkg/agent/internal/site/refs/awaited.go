package refs

import (
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// awaitedFor is how long a client counts as waiting for an image that it did not get. The kubelet tries again after at
// most five minutes.
const awaitedFor = 6 * time.Minute

// NotePull notes that a client waits for a ref, if that is pending. It reports whether a rank has risen.
func (t *Table) NotePull(ref catalog.Ref) (risen bool) {
	for _, ref := range append(t.imagesOf(ref), ref) {
		isNew := false
		t.edit(ref, func(e *entry) {
			isNew = e.pending != nil && !e.isAwaited()
			e.lastAsked = time.Now()
		})
		if isNew { // only then, so that no client can shorten the wait after a failure
			t.deps.Queue.Add(queue.KeyOf(ref))
			risen = true
		}
	}
	return risen
}

// Awaited returns the pending refs for which a client waits.
func (t *Table) Awaited() (refs []catalog.Ref) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for ref, e := range t.asked {
		if e.isAwaited() {
			refs = append(refs, ref)
		}
	}
	return refs
}

func (e *entry) isAwaited() bool {
	return !e.lastAsked.IsZero() && time.Since(e.lastAsked) < awaitedFor
}

// imagesOf returns the images for which a chart waits.
func (t *Table) imagesOf(chart catalog.Ref) (images []catalog.Ref) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for image, charts := range t.charts {
		if charts[chart] {
			images = append(images, image)
		}
	}
	return images
}
