package registry_test

import (
	"slices"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// FuzzFallbackIndex: whatever a client has put under a fallback tag, adding a referrer keeps the other entries.
func FuzzFallbackIndex(f *testing.F) {
	subject := registrytest.NewImage(1).Manifest
	signature := registrytest.NewArtifact("application/signature", "note", &subject).Manifest
	f.Add(registrytest.NewIndex(subject).Content)
	f.Add(signature.Content)
	f.Add([]byte(`null`))
	f.Add([]byte(`{"manifests":[null,1,{"digest":"../x","annotations":2}]}`))

	f.Fuzz(func(t *testing.T, content []byte) {
		m := registry.Manifest{MediaType: registry.MediaTypeOCIIndex, Content: content}
		registry.ReferrerOf(m)
		index, err := registry.ParseFallbackIndex(m)
		if err != nil {
			return
		}
		want := append(index.Digests(), signature.Digest)

		index.Add(registry.ReferrerOf(signature))
		m, err = index.Manifest()
		if err != nil {
			wantIs(t, err, registry.ErrInvalid)
			return
		}
		index, err = registry.ParseFallbackIndex(m)
		must(t, err)
		for _, digest := range want {
			if !slices.ContainsFunc(index.Referrers(), func(r registry.Referrer) bool { return r.Digest == digest }) {
				t.Errorf("%s is missing in %s", digest, m.Content)
			}
		}
	})
}
