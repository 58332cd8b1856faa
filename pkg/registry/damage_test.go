package registry_test

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// dataFile returns the file in which the embedded registry stores a digest's content.
func dataFile(dir, digest string) string {
	word := digest[len("sha256:"):]
	return filepath.Join(dir, "data", "docker", "registry", "v2", "blobs", "sha256", word[:2], word, "data")
}

// TestEmbedded_DropDamaged: a damaged blob stays until its file is removed, also after an upload by its SHA-256
// digest. Intact content is not removed.
func TestEmbedded_DropDamaged(t *testing.T) {
	t.Run("SHA-256", func(t *testing.T) { dropDamaged(t, registry.DigestOf, false /* uploadRepairs */) })
	t.Run("SHA-512", func(t *testing.T) { dropDamaged(t, longDigest, true /* uploadRepairs */) })
}

func dropDamaged(t *testing.T, digestOf func([]byte) string, uploadRepairs bool) {
	dir := t.TempDir()
	e := embedded(t, registry.EmbeddedConfig{Dir: dir})
	c := client(t, registry.Config{URL: e.URL()})
	content := registrytest.Bytes(7, 1000)
	digest := digestOf(content)
	put := func() {
		t.Helper()
		_, err := c.PushBlob(t.Context(), repo, digest, registrytest.Whole(content))
		must(t, err)
	}
	sound := func() bool {
		t.Helper()
		r, err := c.OpenBlob(t.Context(), repo, digest, 0, -1)
		must(t, err)
		defer r.Close()
		b, err := io.ReadAll(r)
		must(t, err)
		return digestOf(b) == digest
	}
	put()
	if dropped, err := e.DropDamaged(t.Context(), digest); err != nil || dropped {
		t.Fatalf("sound content: dropped %v, %v", dropped, err)
	}
	bad := append([]byte(nil), content...)
	bad[500] ^= 1
	damage := func() { must(t, os.WriteFile(dataFile(dir, registry.DigestOf(content)), bad, 0o600)) }
	damage()
	must(t, c.DeleteBlob(t.Context(), repo, digest))
	_, err := c.StatBlob(t.Context(), repo, digest)
	wantIs(t, err, registry.ErrNotFound)
	put()
	if got := sound(); got != uploadRepairs {
		t.Fatalf("after an upload, the content is sound: %v", got)
	}

	damage()
	if dropped, err := e.DropDamaged(t.Context(), digest); err != nil || !dropped {
		t.Fatalf("damaged content: dropped %v, %v", dropped, err)
	}
	_, err = c.StatBlob(t.Context(), repo, digest)
	wantIs(t, err, registry.ErrNotFound)
	if dropped, err := e.DropDamaged(t.Context(), digest); err != nil || dropped {
		t.Fatalf("no content: dropped %v, %v", dropped, err)
	}
	put()
	if !sound() {
		t.Fatal("damaged content came back")
	}
	if _, err := e.DropDamaged(t.Context(), "sha256:../../x"); !errors.Is(err, registry.ErrInvalid) {
		t.Fatalf("a digest that is none: %v", err)
	}
}
