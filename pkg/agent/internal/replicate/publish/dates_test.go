package publish

import (
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/store"
)

// TestBuildTime_Depth: the search for a date ends at the greatest depth that can be published.
func TestBuildTime_Depth(t *testing.T) {
	s, err := store.Open(store.Config{Dir: t.TempDir(), SpoolBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	content := &source.Local{}
	content.Store.Store = s
	p := &Publisher{Deps: Deps{Content: content}}
	top := registrytest.NewIndex()
	top.Content = []byte(`{"schemaVersion":2,"manifests":[],` +
		`"annotations":{"org.opencontainers.image.created":"2020-02-03T04:05:06Z"}}`)
	top.Digest = registry.DigestOf(top.Content)
	for depth := range registry.MaxDepth + 2 {
		if err := s.PutManifests(store.Manifest(top)); err != nil {
			t.Fatal(err)
		}
		tooDeep := depth > registry.MaxDepth
		if at, err := p.buildTime(t.Context(), "app", top.Digest); err != nil || at.IsZero() != tooDeep {
			t.Errorf("depth %d: %v, %v", depth, at, err)
		}
		top = registrytest.NewIndex(top)
	}
}
