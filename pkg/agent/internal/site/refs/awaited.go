package refs

import (
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// pullLasts is how long a client counts as waiting for an image that it did not get. The kubelet tries again after at
// most five minutes.
const pullLasts = 6 * time.Minute

// NotePull notes that a client waits for a ref, if that is pending. It reports whether a rank has risen.
func (t *Table) NotePull(ref catalog.Ref) (risen bool) {
	for _, ref := range append(t.imagesOf(ref), ref) {
		isNew := false
		t.edit(ref, func(e *entry) {
			isNew = e.pending != nil && !e.isPulled()
			e.pulled = time.Now()
		})
		if isNew { // only then, so that no client can shorten the wait after a failure
			t.deps.Queue.Add(queue.KeyOf(ref))
			risen = true
		}
	}
	return risen
}

// IsPulled reports whether a client waits for a pending ref.
func (t *Table) IsPulled(ref catalog.Ref) bool {
	e := t.get(ref)
	return e.isPulled()
}

func (e *entry) isPulled() bool { return !e.pulled.IsZero() && time.Since(e.pulled) < pullLasts }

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
