package agent

import (
	"testing"
)

// TestManifests_BytesAreNotHeld: an image with large manifests is delivered whole, and its closure has no bytes of
// manifests.
func TestManifests_BytesAreNotHeld(t *testing.T) { inWorld(t, testManifestsBytesAreNotHeld) }

func testManifestsBytesAreNotHeld(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	const ref, n = "app/many:1", 8
	digest, total := hq.putIndex(ref, n, 512<<10)
	gd.waitServes(ref, digest)
	if err := gd.checkComplete("app/many", digest); err != nil {
		t.Error(err)
	}

	_, c, err := hq.content.ReadClosure(t.Context(), "app/many", digest)
	must(t, err)
	for _, m := range c.Manifests {
		if m.Content != nil || m.Digest == "" {
			t.Errorf("the closure has %d bytes of manifest %q", len(m.Content), m.Digest)
		}
	}
	if len(c.Manifests) != n+1 || c.ManifestBytes != int64(total) {
		t.Errorf("%d manifests of %d bytes; want %d of %d", len(c.Manifests), c.ManifestBytes, n+1, total)
	}
}
