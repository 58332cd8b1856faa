package source

import "github.com/fanout-io/fanout/internal/registry"

// Manifests returns the digest of an image, followed by those of the manifests under it. It reads only the store, so
// it omits the children of an index that this site has never read.
func (l *Local) Manifests(image string) []string {
	digests := []string{image}
	seen := map[string]bool{image: true}
	for i := 0; i < len(digests); i++ { // the list grows
		m, err := l.Store.Manifest(digests[i])
		if err != nil {
			continue
		}
		parsed, err := registry.ParseManifest(registry.Manifest(m))
		if err != nil {
			continue
		}
		for _, c := range parsed.Children {
			if !seen[c.GetDigest()] {
				seen[c.GetDigest()] = true
				digests = append(digests, c.GetDigest())
			}
		}
	}
	return digests
}
