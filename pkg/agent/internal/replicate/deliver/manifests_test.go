package deliver

import (
	"encoding/json"
	"strings"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/agenttest"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/store"
)

// TestGather_KeepsFewBytes: a delivery keeps only some bytes of large manifests in memory, and reads the others when
// they are put.
func TestGather_KeepsFewBytes(t *testing.T) {
	t.Parallel()
	state := parttest.New(t, agenttest.City())
	s := state.Store
	dr := &Deliverer{Desired: state.Desired, Source: &source.Local{Store: s}, ManifestLimiter: source.NewManifestLimiter()}
	put := func(m map[string]any) map[string]any {
		t.Helper()
		m["schemaVersion"], m["mediaType"] = 2, registry.MediaTypeOCIIndex
		content, err := json.Marshal(m)
		if err != nil {
			t.Fatal(err)
		}
		digest := registry.DigestOf(content)
		if err := s.PutManifests(store.Manifest{MediaType: registry.MediaTypeOCIIndex, Digest: digest, Content: content}); err != nil {
			t.Fatal(err)
		}
		return map[string]any{"mediaType": registry.MediaTypeOCIIndex, "digest": digest, "size": len(content)}
	}
	const n = 8
	var children []any
	for i := range n {
		children = append(children, put(map[string]any{
			"manifests": []any{}, "annotations": map[string]any{"large": strings.Repeat(string(rune('a'+i)), maxManifestBytes/2)},
		}))
	}
	index := put(map[string]any{"manifests": children})

	wanted := &catalogv1.Record{Repository: "app", Tag: "1", Target: &catalogv1.Descriptor{
		MediaType: registry.MediaTypeOCIIndex, Digest: index["digest"].(string), Size: int64(index["size"].(int)),
	}}
	d := newDelivery(dr, order{kind: kindGatherOnly, ref: catalog.RefOf(wanted), wanted: wanted})
	if err := d.gather(t.Context()); err != nil {
		t.Fatal(err)
	}
	kept := 0
	for digest, m := range d.manifests {
		kept += len(m.Content)
		if m, err := d.manifest(t.Context(), digest); err != nil || len(m.Content) == 0 {
			t.Errorf("manifest %s, when it is put: %d bytes, %v", digest, len(m.Content), err)
		}
	}
	if len(d.manifests) != n+1 || kept == 0 || kept > maxManifestBytes {
		t.Errorf("%d manifests with %d bytes in memory; want %d with at most %d", len(d.manifests), kept, n+1, maxManifestBytes)
	}
}
