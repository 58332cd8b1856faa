package registry_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// The collector visits these repositories in this order.
const firstRepo, secondRepo = "team/a", "team/b"

// sharedLayer is a registry with a SHA-512 layer that was uploaded to firstRepo and mounted into secondRepo. Only
// secondRepo has an image with it.
type sharedLayer struct {
	e            *registry.Embedded
	c            *registry.Client
	dir          string
	content      []byte
	long, stored string
}

func newSharedLayer(t *testing.T) sharedLayer {
	t.Helper()
	content, config := layer(1), []byte("{}")
	s := sharedLayer{dir: t.TempDir(), content: content, long: longDigest(content), stored: registry.DigestOf(content)}
	s.e = embedded(t, registry.EmbeddedConfig{Dir: s.dir, Grace: grace, Collect: time.Hour,
		Keep: func(string) (map[string]bool, error) { return nil, nil }})
	s.c = client(t, registry.Config{URL: s.e.URL()})
	_, err := s.c.PushBlob(t.Context(), firstRepo, s.long, registrytest.Whole(content))
	must(t, err)
	mounted, err := s.c.PushBlob(t.Context(), secondRepo, s.long, registrytest.Whole(content), firstRepo)
	if err != nil || !mounted {
		t.Fatalf("mounted: %v, %v", mounted, err)
	}
	if target, err := os.ReadFile(s.link(secondRepo, s.long)); err != nil || string(target) != s.stored {
		t.Fatalf("the mount has left a link to %s, %v", target, err)
	}
	pushBlob(t, s.c, secondRepo, config)
	manifest := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"config":{"mediaType":"c","digest":%q,"size":2},`+
		`"layers":[{"mediaType":"l","digest":%q,"size":%d}]}`,
		registry.MediaTypeOCIManifest, registry.DigestOf(config), s.long, len(content))
	must(t, s.c.PutManifest(t.Context(), secondRepo, "v1",
		registry.Manifest{MediaType: registry.MediaTypeOCIManifest, Content: manifest}))
	return s
}

func (s sharedLayer) link(repo, digest string) string {
	return filepath.Join(s.dir, "data/docker/registry/v2/repositories", repo, "_layers",
		strings.Replace(digest, ":", "/", 1), "link")
}

func (s sharedLayer) setLink(t *testing.T, repo, digest, target string) {
	t.Helper()
	must(t, os.MkdirAll(filepath.Dir(s.link(repo, digest)), 0o700))
	must(t, os.WriteFile(s.link(repo, digest), []byte(target), 0o600))
}

// mountAsOldVersion leaves what a mount of version 0.6.0 leaves: only a link that points to itself.
func (s sharedLayer) mountAsOldVersion(t *testing.T, repo string) {
	t.Helper()
	s.setLink(t, repo, s.long, s.long)
	must(t, os.RemoveAll(filepath.Dir(s.link(repo, s.stored))))
}

func (s sharedLayer) collectTwice(t *testing.T) {
	t.Helper()
	for range 2 {
		age(t, s.dir, 2*grace)
		collect(t, s.e)
	}
}

// TestLongLinks: the image with a shared SHA-512 layer is whole after each case.
func TestLongLinks(t *testing.T) {
	for name, run := range map[string]func(*testing.T, sharedLayer){
		"the source of the mount is collected": func(t *testing.T, s sharedLayer) {
			s.collectTwice(t)
			_, err := s.c.StatBlob(t.Context(), firstRepo, s.long)
			wantIs(t, err, registry.ErrNotFound)
		},
		"a request repairs an old mount": func(t *testing.T, s sharedLayer) {
			s.mountAsOldVersion(t, secondRepo)
		},
		"a collection repairs an old mount": func(t *testing.T, s sharedLayer) {
			s.mountAsOldVersion(t, secondRepo)
			s.collectTwice(t)
		},
		"the repair fails at first": func(t *testing.T, s sharedLayer) {
			s.mountAsOldVersion(t, secondRepo)
			obstacle := s.link(secondRepo, s.stored)
			must(t, os.MkdirAll(obstacle, 0o700))
			age(t, s.dir, 2*grace)
			collect(t, s.e)
			must(t, os.RemoveAll(obstacle))
		},
		"a collection finds the blob without an intact link": func(t *testing.T, s sharedLayer) {
			s.setLink(t, firstRepo, s.long, s.long)
			s.setLink(t, secondRepo, s.long, s.long)
			s.collectTwice(t)
		},
		"an upload replaces a cycle of links": func(t *testing.T, s sharedLayer) {
			must(t, s.c.DeleteBlob(t.Context(), firstRepo, s.long))
			other := longDigest(layer(2))
			s.setLink(t, secondRepo, s.long, other)
			s.setLink(t, secondRepo, other, s.long)
			_, err := s.c.StatBlob(t.Context(), secondRepo, s.long)
			wantIs(t, err, registry.ErrNotFound)
			_, err = s.c.PushBlob(t.Context(), secondRepo, s.long, registrytest.Whole(s.content))
			must(t, err)
		},
		"an old mount hides no damage": func(t *testing.T, s sharedLayer) {
			s.mountAsOldVersion(t, firstRepo)
			if dropped, err := s.e.DropDamaged(t.Context(), s.long); err != nil || dropped {
				t.Fatalf("intact content: dropped %v, %v", dropped, err)
			}
			must(t, os.WriteFile(dataFile(s.dir, s.stored), layer(2), 0o600))
			if dropped, err := s.e.DropDamaged(t.Context(), s.long); err != nil || !dropped {
				t.Fatalf("damaged content: dropped %v, %v", dropped, err)
			}
			_, err := s.c.PushBlob(t.Context(), secondRepo, s.long, registrytest.Whole(s.content))
			must(t, err)
		},
		"the layer does not count as garbage": func(t *testing.T, s sharedLayer) {
			s.mountAsOldVersion(t, secondRepo)
			got, err := s.e.Reclaimable(t.Context(), registry.ReclaimOptions{}, func(_, _ string) bool { return false })
			if err != nil || got.Garbage != 0 {
				t.Errorf("%+v, %v", got, err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			s := newSharedLayer(t)
			run(t, s)
			whole(t, s.c, secondRepo, "v1")
		})
	}
}

// TestEmbedded_SecretIsBrokenLink: such a file can be neither read nor created.
func TestEmbedded_SecretIsBrokenLink(t *testing.T) {
	dir := t.TempDir()
	must(t, os.Symlink("missing", filepath.Join(dir, "http-secret")))
	_, err := registry.NewEmbedded(registry.EmbeddedConfig{Dir: dir, Listen: "127.0.0.1:0"})
	wantWords(t, err, "broken link")
}
