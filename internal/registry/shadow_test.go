package registry_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestMayWrite: where nothing may be changed, no method sends a request that changes something.
func TestMayWrite(t *testing.T) {
	t.Parallel()
	h := harbortest.New(harbortest.Config{Knobs: harbortest.Knobs{DeleteRight: true}})
	srv := httptest.NewServer(h)
	t.Cleanup(func() { srv.Close(); h.Close() })
	h.SetProject("open", harbortest.Project{})
	h.SetProject("closed", harbortest.Project{})
	writing := 0
	c, err := registry.New(registry.Config{Type: registry.TypeHarbor, URL: srv.URL, Username: h.Username(),
		Password: func() (string, error) { return h.Password(), nil },
		MayWrite: func(repository string) (func(), bool) {
			if repository != "open/app" {
				return nil, false
			}
			writing++
			return func() { writing-- }, true
		}})
	must(t, err)
	blob := []byte("blob")
	digest := pushBlob(t, c, "open/app", blob)
	m := registry.Manifest{MediaType: registry.MediaTypeOCIIndex, Content: []byte(`{"schemaVersion":2,"manifests":[]}`)}
	m.Digest = registry.DigestOf(m.Content)
	must(t, c.PutManifest(t.Context(), "open/app", "1", m))
	if writing != 0 {
		t.Errorf("%d requests have not ended", writing)
	}
	signature := registry.Manifest{MediaType: m.MediaType, Content: fmt.Appendf(nil,
		`{"schemaVersion":2,"manifests":[],"subject":{"mediaType":%q,"digest":%q,"size":%d}}`, m.MediaType, m.Digest, len(m.Content))}
	signature.Digest = registry.DigestOf(signature.Content)
	h.PutManifest("closed/app", "left", m.MediaType, m.Content)
	h.Requests()
	for name, write := range map[string]func(repo string) error{
		"push": func(repo string) error {
			_, err := c.PushBlob(t.Context(), repo, digest, registrytest.Whole(blob))
			return err
		},
		"mount": func(repo string) error {
			_, err := c.PushBlob(t.Context(), repo, digest, registrytest.Whole(blob), "open/app")
			return err
		},
		"put":             func(repo string) error { return c.PutManifest(t.Context(), repo, "1", m) },
		"put by digest":   func(repo string) error { return c.PutManifest(t.Context(), repo, m.Digest, m) },
		"delete a tag":    func(repo string) error { return c.DeleteTag(t.Context(), repo, "1") },
		"make a project":  func(string) error { return c.EnsureRepository(t.Context(), "missing/app") },
		"put a referrer":  func(repo string) error { _, err := c.PutReferrer(t.Context(), repo, signature); return err },
		"enter referrers": func(repo string) error { return c.EnterReferrers(t.Context(), repo, m.Digest, signature) },
	} {
		err := write("closed/app")
		if name == "enter referrers" && err == nil {
			continue // the registry lists them itself
		}
		if !errors.Is(err, registry.ErrShadow) {
			t.Errorf("%s: %v", name, err)
		}
		wantNot(t, err, registry.ErrUnavailable, registry.ErrDenied, registry.ErrReadOnly)
	}
	must(t, c.DeleteTag(registry.ForCleanup(t.Context()), "closed/app", "left"))
	if h.Tag("closed/app", "left") != "" || len(h.Requests()) == 0 {
		t.Error("a tag of the agent itself was not removed")
	}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, srv.URL+"/api/v2.0/projects", http.NoBody)
	must(t, err)
	if resp, err := c.HarborAPI().RoundTrip(req); !errors.Is(err, registry.ErrShadow) {
		t.Errorf("Harbor's API: %v, %v", resp, err)
	}
	for _, r := range h.Requests() {
		if r.Method != "GET" && r.Method != "HEAD" {
			t.Errorf("%s was sent", r)
		}
	}
}
