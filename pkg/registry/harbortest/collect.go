package harbortest

import (
	"encoding/json"
	"maps"
	"slices"
)

// CollectGarbage is a garbage collection with "delete untagged", and without a time window. It removes the manifests
// that are under no tag and refer to none that is, and the blobs that no manifest names. It returns how many manifests
// and blobs are left.
func (h *Harbor) CollectGarbage() (left int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for name, r := range h.repos {
		names := map[string][]string{}
		for digest, m := range r.manifests {
			var p parsed
			_ = json.Unmarshal(m.content, &p) // an invalid manifest names nothing
			for _, n := range slices.Concat(p.Layers, p.Blobs, p.Manifests) {
				names[digest] = append(names[digest], n.Digest)
			}
			if p.Config != nil {
				names[digest] = append(names[digest], p.Config.Digest)
			}
			if p.Subject != nil {
				names[p.Subject.Digest] = append(names[p.Subject.Digest], digest)
			}
		}
		kept := map[string]bool{}
		for next := slices.Collect(maps.Values(r.tags)); len(next) > 0; next = next[1:] {
			if !kept[next[0]] {
				kept[next[0]], next = true, append(next, names[next[0]]...)
			}
		}
		before := len(r.manifests)
		maps.DeleteFunc(r.manifests, func(digest string, _ manifest) bool { return !kept[digest] })
		maps.DeleteFunc(r.blobs, func(digest string, _ []byte) bool { return !kept[digest] })
		if len(r.manifests) < before {
			h.touch(name)
		}
		left += len(r.manifests) + len(r.blobs)
	}
	return left
}
