package registrytest

import (
	"bytes"
	"context"
	"errors"
	"math/rand/v2"
	"testing"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/internal/registry"
)

// Some registries do not accept this content. The client must recognise their refusals.

// taken reports whether a registry accepted something. A refusal must say that the registry does not support
// it.
func taken(t *testing.T, err, inability error) bool {
	t.Helper()
	if errors.Is(err, inability) {
		t.Log("this registry does not take it:", err)
		return false
	}
	must(t, err)
	return true
}

// pushBlob uploads content with a digest of the given algorithm.
func pushBlob(t *testing.T, c *registry.Client, repo, digest string, content []byte) error {
	t.Helper()
	_, err := c.PushBlob(t.Context(), repo, digest, Whole(content))
	return err
}

// foreignLayer: an image with a layer at another URL is accepted without that layer.
func (s suite) foreignLayer(t *testing.T, c *registry.Client, repo string) {
	config, absent := []byte("{}"), Bytes(rand.Uint64(), 10)
	must(t, pushBlob(t, c, repo, registry.DigestOf(config), config))
	layer := describe("application/vnd.docker.image.rootfs.foreign.diff.tar.gzip", absent)
	layer.URLs = []string{"https://example.com/layer"}
	m := manifestOf(registry.MediaTypeDockerManifest, map[string]any{
		"schemaVersion": 2, "mediaType": registry.MediaTypeDockerManifest,
		"config": describe("application/vnd.docker.container.image.v1+json", config),
		"layers": []descriptor{layer},
	})
	taken(t, c.PutManifest(t.Context(), repo, "windows", m), registry.ErrForeignLayer)
}

// buildCache: an index of layers is accepted if the layers exist, and its closure lists them as blobs.
func (s suite) buildCache(t *testing.T, c *registry.Client, repo string) {
	layer, config := Bytes(rand.Uint64(), 10), []byte("{}")
	for _, b := range [][]byte{layer, config} {
		must(t, pushBlob(t, c, repo, registry.DigestOf(b), b))
	}
	m := manifestOf(registry.MediaTypeOCIIndex, map[string]any{
		"schemaVersion": 2, "mediaType": registry.MediaTypeOCIIndex, "manifests": []descriptor{
			describe("application/vnd.oci.image.layer.v1.tar+gzip", layer),
			describe("application/vnd.buildkit.cacheconfig.v0", config),
		},
	})
	if !taken(t, c.PutManifest(t.Context(), repo, "cache", m), registry.ErrBuildCache) {
		return
	}
	root, err := c.Resolve(t.Context(), repo, "cache")
	must(t, err)
	closure, err := registry.Collect(t.Context(), func(ctx context.Context, digest string) (registry.Manifest,
		error) {
		return c.Manifest(ctx, repo, digest)
	}, root)
	must(t, err)
	if len(closure.Manifests) != 1 || len(closure.Blobs) != 2 {
		t.Errorf("its closure has %d manifests and %d blobs", len(closure.Manifests), len(closure.Blobs))
	}
}

// longDigest: a layer with a SHA-512 digest is returned unchanged, and an image can refer to it by that
// digest.
func (s suite) longDigest(t *testing.T, c *registry.Client, repo string) {
	content, config := Bytes(rand.Uint64(), 1000), []byte("{}")
	digest := digests.Of(content, "sha512:")
	if !taken(t, pushBlob(t, c, repo, digest, content), registry.ErrDigestAlgorithm) {
		return
	}
	if got := read(t, c, repo, digest, 0, -1); !bytes.Equal(got, content) {
		t.Error("the layer came back otherwise")
	}
	must(t, pushBlob(t, c, repo, registry.DigestOf(config), config))
	layer := describe("application/vnd.oci.image.layer.v1.tar", content)
	layer.Digest = digest
	taken(t, c.PutManifest(t.Context(), repo, "long", manifestOf(registry.MediaTypeOCIManifest, map[string]any{
		"schemaVersion": 2, "mediaType": registry.MediaTypeOCIManifest,
		"config": describe("application/vnd.oci.image.config.v1+json", config), "layers": []descriptor{layer},
	})), registry.ErrDigestAlgorithm)
}
