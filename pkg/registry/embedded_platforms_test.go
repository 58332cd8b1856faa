package registry_test

import (
	"testing"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestEmbedded_Platforms: an embedded registry accepts an index without the platforms that its site does not
// need, but refuses one without the others.
func TestEmbedded_Platforms(t *testing.T) {
	t.Parallel()
	selection, err := registry.ParsePlatforms([]string{"linux/amd64"})
	if err != nil {
		t.Fatal(err)
	}
	c := client(t, registry.Config{URL: embedded(t, registry.EmbeddedConfig{Platforms: selection}).URL()})
	amd := registrytest.NewImage(0, registrytest.Bytes(0, 10))
	index, _, _ := indexOf(t, "linux/amd64", "linux/arm64")
	if err := c.PutManifest(t.Context(), "a", "1", index); err == nil {
		t.Error("an index without any image is taken")
	}
	about := registrytest.NewImage(100, registrytest.Bytes(100, 10))
	registrytest.Push(t, c, "a", "amd", amd)
	registrytest.Push(t, c, "a", "about", about)
	if err := c.PutManifest(t.Context(), "a", "1", index); err != nil {
		t.Errorf("an index with the platform that is wanted is refused: %v", err)
	}
}
