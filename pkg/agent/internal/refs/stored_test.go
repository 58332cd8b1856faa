package refs

import (
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/store"
)

// TestHasPlatforms: a site that wants more platforms than it got asks for them.
func TestHasPlatforms(t *testing.T) {
	t.Parallel()
	rec := &catalogv1.Record{Target: &catalogv1.Descriptor{Digest: "x"}}
	for _, tt := range []struct {
		got   string
		wants []string
		want  bool
	}{
		{"", nil, true}, {"", []string{"linux/amd64"}, true}, {"linux/amd64", nil, false}, {"linux/amd64", []string{"linux/amd64"}, true},
		{"linux/amd64 linux/arm64", []string{"linux/arm64/v8"}, true}, {"linux/amd64", []string{"linux/amd64", "linux/arm64"}, false},
	} {
		selection, err := registry.ParsePlatforms(tt.wants)
		if err != nil {
			t.Fatal(err)
		}
		if got := (Stored{RefState: store.RefState{Base: "x", Platforms: tt.got}}).HasPlatforms(rec, selection); got != tt.want {
			t.Errorf("got %q, wants %v: %t", tt.got, tt.wants, got)
		}
	}
}
