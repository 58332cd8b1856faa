// Package registryfixture has the servers and assertions that the tests of internal/registry and pkg/registry share.
package registryfixture

import (
	"context"
	"errors"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// Repo is the repository that most tests use.
const Repo = "app/web"

// Client returns a client whose idle connections are closed when the test ends.
func Client(t testing.TB, cfg registry.Config) *registry.Client {
	t.Helper()
	c, err := registry.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.CloseIdle)
	return c
}

// Secret returns a source of a password that never changes.
func Secret(s string) func() (string, error) { return func() (string, error) { return s, nil } }

// Harbor serves a fake Harbor and returns a client for it.
func Harbor(t testing.TB, cfg harbortest.Config, change ...func(*registry.Config)) (*harbortest.Harbor, *registry.Client) {
	t.Helper()
	h := harbortest.New(cfg)
	srv := httptest.NewServer(h)
	t.Cleanup(func() {
		h.Close()
		srv.Close()
		if v := h.Violations(); len(v) > 0 {
			t.Errorf("violations: %v", v)
		}
	})
	conf := registry.Config{Type: registry.TypeHarbor, URL: srv.URL, Username: h.Username(),
		Password: Secret(h.Password())}
	if cfg.Knobs.Plain {
		conf.Type = registry.TypeOCI
	}
	for _, f := range change {
		f(&conf)
	}
	return h, Client(t, conf)
}

// Embedded runs an embedded registry until the test ends.
func Embedded(t testing.TB, cfg registry.EmbeddedConfig) *registry.Embedded {
	t.Helper()
	if cfg.Dir == "" {
		cfg.Dir = t.TempDir()
	}
	cfg.Listen = "127.0.0.1:0"
	e, err := registry.NewEmbedded(cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- e.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		select {
		case err := <-done:
			if err != nil {
				t.Error(err)
			}
		case <-time.After(20 * time.Second):
			t.Error("embedded registry does not stop")
		}
	})
	return e
}

// PushBlob pushes a blob and returns its digest.
func PushBlob(t testing.TB, c *registry.Client, repo string, b []byte) string {
	t.Helper()
	d := registry.DigestOf(b)
	_, err := c.PushBlob(t.Context(), repo, d, registrytest.Whole(b))
	Must(t, err)
	return d
}

// IndexOf returns an index with an image and an attestation for each platform, and a name for each digest.
func IndexOf(t *testing.T, platforms ...string) (
	index registry.Manifest, all map[string]registry.Manifest, names map[string]string,
) {
	t.Helper()
	all, names = map[string]registry.Manifest{}, map[string]string{}
	var entries []string
	for i, p := range platforms {
		img := registrytest.NewImage(uint64(i), registrytest.Bytes(uint64(i), 10)).Manifest
		about := registrytest.NewImage(uint64(100+i), registrytest.Bytes(uint64(100+i), 10)).Manifest
		parts := append(strings.Split(p, "/"), "")
		entries = append(entries,
			fmt.Sprintf(
				`{"mediaType":%q,"digest":%q,"size":%d,"platform":{"os":%q,"architecture":%q,"variant":%q}}`,
				img.MediaType, img.Digest, len(img.Content), parts[0], parts[1], parts[2]),
			fmt.Sprintf(
				`{"mediaType":%q,"digest":%q,"size":%d,"platform":{"os":"unknown","architecture":"unknown"},"annotations":{"vnd.docker.reference.digest":%q}}`, about.MediaType, about.Digest, len(about.Content), img.Digest))
		all[img.Digest], all[about.Digest] = img, about
		names[img.Digest], names[about.Digest] = p, "about "+p
	}
	content := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"manifests":[%s]}`,
		registry.MediaTypeOCIIndex, strings.Join(entries, ","))
	index = registry.Manifest{MediaType: registry.MediaTypeOCIIndex, Digest: registry.DigestOf(content),
		Content: content}
	all[index.Digest] = index
	return index, all, names
}

// Must fails the test if err is not nil.
func Must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// WantIs fails the test unless err matches all targets.
func WantIs(t testing.TB, err error, targets ...error) {
	t.Helper()
	for _, target := range targets {
		if !errors.Is(err, target) {
			t.Fatalf("error %v, want one that is %q", err, target)
		}
	}
}

// WantNot fails the test if err matches any target.
func WantNot(t testing.TB, err error, targets ...error) {
	t.Helper()
	for _, target := range targets {
		if errors.Is(err, target) {
			t.Fatalf("error %v is %q", err, target)
		}
	}
}

// WantWords fails the test unless the text of err contains all words.
func WantWords(t testing.TB, err error, words ...string) {
	t.Helper()
	for _, w := range words {
		if err == nil || !strings.Contains(err.Error(), w) {
			t.Fatalf("error %v does not say %q", err, w)
		}
	}
}
