package deliver

import (
	"sync"
)

// Underway is the set of running deliveries. No tag leads to their content before they end, which can take
// days. So the garbage collection asks Underway which content it must keep. The zero value is ready to use.
type Underway struct {
	mu         sync.Mutex
	deliveries map[*delivery]bool
}

// add registers a delivery, which must have gathered its manifests. The caller must call done when the
// delivery ends.
func (u *Underway) add(d *delivery) (done func()) {
	u.mu.Lock()
	defer u.mu.Unlock()

	if u.deliveries == nil {
		u.deliveries = map[*delivery]bool{}
	}
	u.deliveries[d] = true

	return func() {
		u.mu.Lock()
		defer u.mu.Unlock()
		delete(u.deliveries, d)
	}
}

// AddDigests adds to keep the digests of all blobs and manifests that running deliveries put into the
// repository, or hold for it.
func (u *Underway) AddDigests(repo string, keep map[string]bool) {
	u.mu.Lock()
	defer u.mu.Unlock()

	for d := range u.deliveries {
		if d.ref.Repository != repo && d.progress.repo != repo {
			continue
		}
		for digest := range d.blobSizes {
			keep[digest] = true
		}
		for digest := range d.manifests {
			keep[digest] = true
		}
	}
}
