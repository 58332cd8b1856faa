package pins

import (
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/store"
)

// TestParts_NestedIndexes: each index lists the one below twice, which doubles the paths at each level.
func TestParts_NestedIndexes(t *testing.T) {
	s, err := store.Open(store.Config{Dir: t.TempDir(), SpoolBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	content := &source.Local{}
	content.Store.Store = s
	const levels = 4 * registry.MaxDepth
	top := registrytest.NewIndex()
	for range levels {
		top = registrytest.NewIndex(top, top)
		if err := s.PutManifests(store.Manifest(top)); err != nil {
			t.Fatal(err)
		}
	}
	p := &Pinner{Content: content}
	if parts, err := p.nestedManifests(t.Context(), "app", top.Digest); err != nil || len(parts) != levels {
		t.Errorf("%d parts, want %d: %v", len(parts), levels, err)
	}
}
