package registry_test

import (
	"context"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
)

// TestSelection: a site gets the images of an index that its machines would run, with their attestations.
func TestSelection(t *testing.T) {
	t.Parallel()
	many := []string{"linux/amd64", "linux/arm64/v8", "linux/arm/v6", "linux/arm/v7", "windows/amd64"}
	for _, tt := range []struct {
		wanted    string // empty: all
		has, want []string
	}{
		{"", many, many},
		{"linux/amd64", many, []string{"linux/amd64"}},
		{"linux/arm64", many, []string{"linux/arm64/v8"}},
		{"linux/x86_64 linux/aarch64", many, []string{"linux/amd64", "linux/arm64/v8"}},
		{"linux/arm/v7", many, []string{"linux/arm/v7"}},
		{"linux/arm", many, []string{"linux/arm/v7"}},
		{"linux/arm/v7", []string{"linux/arm/v5", "linux/arm/v6", "linux/amd64"}, []string{"linux/arm/v6"}},
		{"linux/amd64/v3", []string{"linux/amd64", "linux/amd64/v2", "linux/amd64/v4"},
			[]string{"linux/amd64/v2"}},
		{"linux/s390x", many, nil},
	} {
		index, all, names := indexOf(t, tt.has...)
		selection, err := registry.ParsePlatforms(strings.Fields(tt.wanted))
		if err != nil {
			t.Fatal(err)
		}
		asked := map[string]bool{}
		c, err := selection.Survey(t.Context(), func(_ context.Context, digest string) (registry.Manifest,
			error) {
			asked[digest] = true
			return all[digest], nil
		}, &registry.Descriptor{MediaType: index.MediaType, Digest: index.Digest,
			Size: int64(len(index.Content))})
		if err != nil {
			t.Fatal(err)
		}
		if got, want := selection.SelectsNone(index.Content), len(tt.want) == 0; got != want {
			t.Errorf("%q of %v: selects none: %t, want %t", tt.wanted, tt.has, got, want)
		}
		var got, want []string
		for _, m := range c.Manifests {
			if m.Digest != index.Digest {
				got = append(got, names[m.Digest])
			}
		}
		for _, p := range tt.want {
			want = append(want, p, "about "+p)
		}
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) || len(asked) != len(want)+1 || len(c.LeftOut) != len(all)-len(asked) {
			t.Errorf("%q of %v: got %v, want %v; %d were asked for, %d left out", tt.wanted, tt.has, got, want,
				len(asked), len(c.LeftOut))
		}
	}
	for _, wrong := range []string{"linux", "linux/", "a/b/c/d", ""} {
		if _, err := registry.ParsePlatforms([]string{wrong}); err == nil {
			t.Errorf("%q is taken for a platform", wrong)
		}
	}
}
