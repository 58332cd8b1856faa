package harbortest

import "maps"

// Backup saves all repositories, and returns a function that restores them with their times. Projects and accounts
// are not a part of it.
func (h *Harbor) Backup() (restore func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	saved := cloneRepositories(h.repos)
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.repos = cloneRepositories(saved)
	}
}

func cloneRepositories(repos map[string]*repository) map[string]*repository {
	clones := map[string]*repository{}
	for name, r := range repos {
		c := *r
		c.blobs, c.manifests, c.labels = maps.Clone(r.blobs), maps.Clone(r.manifests), maps.Clone(r.labels)
		c.tags, c.pushTimes = maps.Clone(r.tags), maps.Clone(r.pushTimes)
		clones[name] = &c
	}
	return clones
}
