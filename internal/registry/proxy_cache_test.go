package registry_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestProxyCache: Harbor contacts its upstream registry when a client reads a tag of a proxy-cache project,
// so the client never does. It requests the kind of a project once, not for each tag.
func TestProxyCache(t *testing.T) {
	h := harbortest.New(harbortest.Config{})
	var asked, broken atomic.Int64
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/api/v2.0/projects/") {
			asked.Add(1)
			if broken.Load() > 0 {
				w.WriteHeader(int(broken.Load()))
				return
			}
		}
		h.ServeHTTP(w, r)
	}))
	t.Cleanup(func() { h.Close(); srv.Close() })
	open := func() *registry.Client {
		return client(t, registry.Config{Type: registry.TypeHarbor, URL: srv.URL, Username: h.Username(),
			Password: secret(h.Password())})
	}
	c, img := open(), registrytest.NewImage(1)
	registrytest.Push(t, c, "cache/app", "1", img)
	for range 100 {
		if _, err := c.Resolve(t.Context(), "cache/app", "1"); err != nil {
			t.Fatal(err)
		}
	}
	if n := asked.Load(); n > 2 { // once more after the project was created
		t.Errorf("%d requests for one ordinary project", n)
	}

	h.SetProject("cache", harbortest.Project{Proxy: true})
	c = open()
	if c.InProxyCache("cache/app") {
		t.Error("it was not asked for, and counts as a proxy cache")
	}
	_, resolved := c.Resolve(t.Context(), "cache/app", "1")
	_, read := c.Manifest(t.Context(), "cache/app", "1")
	var listed error
	for _, err := range c.Tags(t.Context(), "cache/app") {
		listed = err
	}
	for _, err := range []error{resolved, read, listed} {
		wantIs(t, err, registry.ErrProxyCache)
	}
	if !c.InProxyCache("cache/other") || c.InProxyCache("app/web") || c.InProxyCache("flat") {
		t.Error("another project counts as the proxy cache")
	}
	if _, err := c.Manifest(t.Context(), "cache/app", img.Manifest.Digest); err != nil {
		t.Errorf("by digest: %v", err)
	}
	if n := h.Upstream(); n > 0 {
		t.Errorf("the upstream registry was asked %d times", n)
	}

	// For an account that cannot see projects, all projects count as ordinary ones. While Harbor does not
	// respond, the kind is unknown.
	for status, want := range map[int]error{http.StatusForbidden: nil, http.StatusNotFound: nil,
		http.StatusBadGateway: registry.ErrUnavailable} {
		broken.Store(int64(status))
		if _, err := open().Resolve(t.Context(), "cache/app", "1"); !errors.Is(err, want) {
			t.Errorf("status %d: error %v, want %v", status, err, want)
		}
	}
}
