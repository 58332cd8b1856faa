package integration

import (
	"encoding/json"
	"testing"

	"github.com/google/go-containerregistry/pkg/v1/remote"
)

// TestLostManifestIsNoDeletion_Long: headquarters propagates deletions, and one of its registries loses the
// manifest of a tag. That is damage, so nothing is deleted anywhere.
func TestLostManifestIsNoDeletion_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	const policy = "publish: {deletes: propagate}\nsweep: {interval: 1s}\n"
	sites := start(t, spec{name: "hq-a", group: "hq", extra: policy}, spec{name: "hq-b", group: "hq", extra: policy},
		spec{name: "hq-w", group: "hq", extra: "registry: {type: none}\n" + policy}, spec{name: "gd-a", group: "hq/gd"})
	hq := sites["hq-a"]
	digest := push(t, hq, "app/web:1", image(t, 1<<10, 1))
	hq.waitDeliveredEverywhere("app/web:1", digest)
	hq.removeContent(digest)
	eventually(t, "the manifest is brought back", func() error { return hq.checkStored(digest) })
	for _, s := range []string{"hq-a", "hq-b", "gd-a"} {
		waitServes(t, sites[s], "app/web:1", digest)
	}
	out, _ := hq.ctl("images", "app/web", "-o", "json", "--all")
	var doc struct{ Images []struct{ Deleted bool } }
	if err := json.Unmarshal(out, &doc); err != nil || len(doc.Images) != 1 || doc.Images[0].Deleted {
		t.Errorf("%v: %s", err, out)
	}
	// A real deletion still counts.
	if err := remote.Delete(reference(t, hq, "app/web:1")); err != nil {
		t.Fatal(err)
	}
	eventually(t, "a deletion travels", func() error { return checkGone(t, sites["gd-a"], "app/web:1") })
}

// TestScrub_Long: content that was damaged or lost without the registry's knowledge is repaired automatically in a
// city, in a province and at headquarters, and an event reports it.
func TestScrub_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	const often = "scrub: {interval: 2s}\n"
	sites := start(t, spec{name: "hq-a", group: "hq", extra: often}, spec{name: "hq-b", group: "hq", extra: often},
		spec{name: "hq-w", group: "hq", extra: "registry: {type: none}\n"},
		spec{name: "gd-a", group: "hq/gd", extra: often}, spec{name: "sz-a", group: "hq/gd/sz", extra: often})
	hq := sites["hq-a"]
	img := image(t, 50<<10, 2)
	digest := push(t, hq, "app/web:1", img)
	if err := remote.Write(reference(t, hq, "app/other:1"), img); err != nil {
		t.Fatal(err)
	}
	for _, ref := range []string{"app/web:1", "app/other:1"} {
		hq.waitDeliveredEverywhere(ref, digest)
	}
	m, err := img.Manifest()
	if err != nil {
		t.Fatal(err)
	}
	for _, at := range []string{"sz-a", "gd-a", "hq-b"} {
		s := sites[at]
		for i, harm := range []func(string){s.removeContent, s.flipBit} {
			for _, what := range []string{m.Layers[i].Digest.String(), m.Config.Digest.String(), digest} {
				harm(what)
				eventually(t, at+" repairs "+what, func() error { return s.checkStored(what) })
			}
		}
		eventually(t, at+" reports that", func() error {
			out, _ := s.getDocument(nil, "events")
			return checkContains(string(out), "Scrubbed", "missing-blob of "+m.Layers[0].Digest.String(), "wrong-bytes of "+m.Layers[1].Digest.String(), "app/web:1", "app/other:1")
		})
	}
	for _, at := range []string{"sz-a", "gd-a", "hq-a", "hq-b"} {
		waitServes(t, sites[at], "app/web:1", digest)
		waitServes(t, sites[at], "app/other:1", digest)
	}
}
