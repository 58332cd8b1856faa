package refs

import (
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/store"
)

// TestHasPlatforms: a site that wants more platforms than it got asks for them.
func TestHasPlatforms(t *testing.T) {
	t.Parallel()
	wanted := &catalogv1.Record{Target: &catalogv1.Descriptor{Digest: "x"}}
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
		if got := (Stored{RefState: store.RefState{Base: "x", Platforms: tt.got}}).HasPlatforms(wanted, selection); got != tt.want {
			t.Errorf("got %q, wants %v: %t", tt.got, tt.wants, got)
		}
	}
}

// TestBackdate: only a state from the future gets another time.
func TestBackdate(t *testing.T) {
	f, now := newFixture(t), time.Now()
	st := Stored{RefState: store.RefState{Base: "x"}}
	f.must(f.Confirm(v1, st, now.Add(time.Hour)))
	f.must(f.Confirm(v2, st, now.Add(-time.Hour)))
	f.must(f.Backdate(now))
	ahead, _ := f.Stored(v1)
	past, _ := f.Stored(v2)
	if !ahead.At.Equal(now) || ahead.Base != "x" || !past.At.Equal(now.Add(-time.Hour)) {
		t.Errorf("at %s, the states are %+v and %+v", now, ahead, past)
	}
}
