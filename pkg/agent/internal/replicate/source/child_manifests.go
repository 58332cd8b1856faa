package source

import "github.com/fanout-io/fanout/internal/registry"

// Manifests returns the digest of an image, followed by the digests of all manifests that it contains. It
// reads only the cache of manifests, so it omits the children of an index that this site has never read.
func (l *Local) Manifests(image string) []string {
	digests := []string{image}
	seen := map[string]bool{image: true}
	// The loop appends the children that it finds, and so visits them, too.
	for i := 0; i < len(digests); i++ {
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
