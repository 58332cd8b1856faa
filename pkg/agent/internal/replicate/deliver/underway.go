package deliver

import (
	"sync"
)

// Underway has the deliveries in progress. No tag leads to their content before they end, which can take
// days, so the garbage collection must be told of it.
type Underway struct {
	mu         sync.Mutex
	deliveries map[*delivery]bool
}

// add adds a delivery whose manifests are gathered. The caller must call done when it ends.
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

// AddDigests adds to keep all digests that deliveries put into a repository.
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
