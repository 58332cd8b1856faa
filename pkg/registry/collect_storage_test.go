package registry_test

import (
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	sums "github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

const grace = time.Hour

// age makes everything in a registry's folder older, as if it had not been used for that time.
func age(t testing.TB, dir string, by time.Duration) {
	t.Helper()
	then := time.Now().Add(-by)
	must(t, filepath.WalkDir(filepath.Join(dir, "data"), func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		return os.Chtimes(path, then, then)
	}))
}

// stored lists the digests on disk: the blobs, and the manifests and layers by repository.
func stored(t testing.TB, dir string) map[string][]string {
	t.Helper()
	out := map[string][]string{}
	root := filepath.Join(dir, "data", "docker", "registry", "v2")
	err := filepath.WalkDir(root, func(path string, d fs.DirEntry, err error) error {
		rel, _ := filepath.Rel(root, filepath.Dir(path))
		if os.IsNotExist(err) || err == nil && d.IsDir() {
			return nil
		}
		for _, kind := range []string{"/_layers/", "/_manifests/revisions/", "/_manifests/tags/"} {
			if repo, what, ok := strings.Cut(rel, kind); ok {
				what = strings.Replace(what, "sha256/", "sha256:", 1)
				out[strings.TrimPrefix(repo, "repositories/")+kind] = append(
					out[strings.TrimPrefix(repo, "repositories/")+kind], what)
			}
		}
		if d.Name() == "data" && strings.HasPrefix(rel, "blobs/") {
			out["blobs"] = append(out["blobs"], "sha256:"+filepath.Base(rel))
		}
		return err
	})
	must(t, err)
	return out
}

func collect(t testing.TB, e *registry.Embedded) registry.Collection {
	t.Helper()
	got, err := e.Collect(t.Context())
	must(t, err)
	return got
}

// whole checks that a tag's image is complete. It may be called from any goroutine.
func whole(t testing.TB, c *registry.Client, repo, tag string) {
	t.Helper()
	ctx := context.Background()
	d, err := c.Resolve(ctx, repo, tag)
	if err != nil {
		t.Errorf("%s:%s: %v", repo, tag, err)
		return
	}
	closure, err := registry.Collect(ctx, func(ctx context.Context, digest string) (registry.Manifest, error) {
		return c.Manifest(ctx, repo, digest)
	}, d)
	if err != nil {
		t.Errorf("%s:%s: %v", repo, tag, err)
		return
	}
	for _, b := range closure.Blobs {
		if _, err := c.StatBlob(ctx, repo, b.GetDigest()); err != nil {
			t.Errorf("%s:%s: %v", repo, tag, err)
		}
	}
}

func layer(seed uint64) []byte { return registrytest.Bytes(seed, 3000) }

// shown returns the manifest of a tag.
func shown(t testing.TB, c *registry.Client, tag string) registrytest.Image {
	t.Helper()
	m, err := c.Manifest(t.Context(), repo, tag)
	must(t, err)
	return registrytest.Image{Manifest: m}
}

func digests(lists ...[][]byte) (out []string) {
	for _, list := range lists {
		for _, b := range list {
			out = append(out, registry.DigestOf(b))
		}
	}
	slices.Sort(out)
	return slices.Compact(out)
}

func longDigest(content []byte) string {
	digest, _ := sums.SHA512Names(content)
	return digest
}
