package refs

import (
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// awaitedTimeout is how long a client counts as waiting for an image that it did not get. The kubelet tries again after at
// most five minutes.
const awaitedTimeout = 6 * time.Minute

// NotePull notes that a client waits for a ref, if that is pending. It reports whether a rank has risen.
func (t *Table) NotePull(ref catalog.Ref) (rankRose bool) {
	for _, ref := range append(t.imagesBlocking(ref), ref) {
		isNewlyAwaited := false
		t.edit(ref, func(e *entry) {
			isNewlyAwaited = e.pending != nil && !e.isAwaited()
			e.lastPullAt = time.Now()
		})
		if isNewlyAwaited { // only then, so that no client can shorten the wait after a failure
			t.deps.Queue.Add(queue.KeyOf(ref))
			rankRose = true
		}
	}
	return rankRose
}

// Awaited returns the pending refs for which a client waits.
func (t *Table) Awaited() (refs []catalog.Ref) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for ref, e := range t.awaited {
		if e.isAwaited() {
			refs = append(refs, ref)
		}
	}
	return refs
}

func (e *entry) isAwaited() bool {
	return !e.lastPullAt.IsZero() && time.Since(e.lastPullAt) < awaitedTimeout
}

// imagesBlocking returns the images for which a chart waits.
func (t *Table) imagesBlocking(chart catalog.Ref) (images []catalog.Ref) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for image, charts := range t.waitingCharts {
		if charts[chart] {
			images = append(images, image)
		}
	}
	return images
}
