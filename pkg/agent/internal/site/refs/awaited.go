package refs

import (
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// awaitedTimeout is how long a client counts as waiting for an image after its pull has failed. The kubelet
// tries again after at most five minutes.
const awaitedTimeout = 6 * time.Minute

// NotePull notes that a client has tried to pull a ref that is still pending. The ref is then "awaited", which
// raises its rank on the link. The tag of a Helm chart waits for the images that were pushed before it, so for
// a chart these images become awaited, too. rankRose is true if any ref has become awaited.
func (t *Table) NotePull(ref catalog.Ref) (rankRose bool) {
	needed := append(t.imagesBlocking(ref), ref)
	for _, ref := range needed {
		isNewlyAwaited := false
		t.edit(ref, func(e *entry) {
			isNewlyAwaited = e.pending != nil && !e.isAwaited()
			e.lastPullAt = time.Now()
		})

		// Only the first pull queues the ref. Otherwise a client could shorten the backoff after a failure.
		if isNewlyAwaited {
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

// isAwaited reports whether a client has recently tried to pull the pending image of the entry.
func (e *entry) isAwaited() bool {
	return !e.lastPullAt.IsZero() && time.Since(e.lastPullAt) < awaitedTimeout
}

// imagesBlocking returns the images for which the tag of a chart waits.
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
