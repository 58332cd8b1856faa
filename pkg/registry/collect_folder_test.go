package registry_test

import (
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// Of two registries with one folder, neither collects what the other uses, and only one collects at a time.
func TestCollect_TwoRegistriesOverOneFolder(t *testing.T) {
	dir := t.TempDir()
	a := embedded(t, registry.EmbeddedConfig{Dir: dir, Grace: grace})
	b := embedded(t, registry.EmbeddedConfig{Dir: dir, Grace: grace})
	ca, cb := client(t, registry.Config{URL: a.URL()}), client(t, registry.Config{URL: b.URL()})
	for _, seed := range []uint64{1, 2} {
		_, err := ca.PushBlob(t.Context(), repo, registry.DigestOf(layer(seed)),
			registrytest.Whole(layer(seed)))
		must(t, err)
	}
	age(t, dir, 2*grace)
	_, err := cb.StatBlob(t.Context(), repo, registry.DigestOf(layer(1)))
	must(t, err)
	inside := false
	a.BeforeStep(func(string) error {
		if !inside {
			inside = true
			if _, err := b.Collect(t.Context()); err == nil {
				t.Error("both collect")
			}
		}
		return nil
	})
	collect(t, a)
	if !inside {
		t.Error("nothing was collected")
	}
	if diff := cmp.Diff(map[string][]string{"blobs": {registry.DigestOf(layer(1))},
		repo + "/_layers/": {registry.DigestOf(layer(1))}}, stored(t, dir)); diff != "" {
		t.Errorf("storage (-want +got):\n%s", diff)
	}
	collect(t, b)
}

// folderWithGarbage returns the folder of a registry with one old image that has no tag. No collection runs while
// the image is pushed and aged, so the first one finds all of it.
func folderWithGarbage(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	e := embedded(t, registry.EmbeddedConfig{Dir: dir, Grace: grace})
	registrytest.Push(t, client(t, registry.Config{URL: e.URL()}), repo, "", registrytest.NewImage(1, layer(1)))
	age(t, dir, 2*grace)
	return dir
}

// Collections run at the interval, also after a restart.
func TestCollect_AtAnInterval(t *testing.T) {
	dir := folderWithGarbage(t)
	collected := make(chan registry.Collection, 100)
	embedded(t, registry.EmbeddedConfig{Dir: dir, Grace: grace, Collect: 20 * time.Millisecond,
		Collected: func(c registry.Collection, err error) {
			if err != nil {
				t.Error(err)
			}
			select {
			case collected <- c:
			default:
			}
		}})
	for _, want := range []registry.Collection{{Blobs: 3, Manifests: 1, Bytes: 3000}, {}} {
		select {
		case c := <-collected:
			if c.Blobs != want.Blobs || c.Manifests != want.Manifests || c.Bytes < want.Bytes {
				t.Errorf("took %+v, want %+v", c, want)
			}
		case <-time.After(20 * time.Second):
			t.Fatal("nothing was collected")
		}
	}
}

// Paths from requests never lead out of the storage.
func TestCollect_HostilePaths(t *testing.T) {
	dir := t.TempDir()
	e := embedded(t, registry.EmbeddedConfig{Dir: dir, Grace: grace})
	secret := filepath.Join(dir, "http-secret")
	then := time.Now().Add(-2 * grace).Truncate(time.Second)
	must(t, os.Chtimes(secret, then, then))
	for _, path := range []string{
		"/v2/../../../../../../http-secret/blobs/uploads/",
		"/v2/a/blobs/uploads/../../../../../../../../../http-secret",
		"/v2/..%2f..%2f..%2f..%2f..%2fhttp-secret/blobs/uploads/",
		"/v2/a/manifests/..%2f..%2f..%2f..%2f..%2f..%2f..%2fhttp-secret", "/v2/blobs/uploads/",
		"/v2/manifests/x",
	} {
		for _, method := range []string{http.MethodPut, http.MethodPost, http.MethodDelete, http.MethodGet} {
			req, err := http.NewRequestWithContext(t.Context(), method, e.URL(), http.NoBody)
			must(t, err)
			req.URL.Opaque = path
			resp, err := http.DefaultClient.Do(req)
			must(t, err)
			resp.Body.Close()
			if resp.StatusCode >= 500 {
				t.Errorf("%s %s: %s", method, path, resp.Status)
			}
		}
	}
	http.DefaultClient.CloseIdleConnections()
	fi, err := os.Stat(secret)
	must(t, err)
	if !fi.ModTime().Equal(then) {
		t.Error("a file outside of the storage was touched")
	}
	if got := slices.Collect(maps.Keys(stored(t, dir))); len(got) > 0 {
		t.Errorf("storage has %v", got)
	}
}
