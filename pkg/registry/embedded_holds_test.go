package registry_test

import (
	"encoding/json"
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// Only the agents see holds. That also applies to a second registry that serves the same folder.
func TestEmbedded_HoldsArePrivate(t *testing.T) {
	const held, hold = registry.HeldRepository, registry.HoldPrefix + "0123456789ab"
	cfg := registry.EmbeddedConfig{Dir: t.TempDir(), Private: held}
	both := []*registry.Embedded{embedded(t, cfg), embedded(t, cfg)}
	writer, err := both[0].Client(registry.Config{})
	must(t, err)
	secret, staged := registrytest.NewImage(1, layer(1)), registrytest.NewImage(2, layer(2))
	registrytest.Push(t, writer, held, "kept", secret)
	registrytest.Push(t, writer, held+"s", "v1", staged)
	for _, tag := range []string{"a", hold, "v1", "v2"} {
		registrytest.Push(t, writer, "team/app", tag, staged)
	}
	blob := registry.DigestOf(layer(1))
	for _, e := range both {
		ask := func(method, path, form string) (status int, names []string) {
			req, err := http.NewRequestWithContext(t.Context(), method, e.URL()+"/v2/"+path, strings.NewReader(form))
			must(t, err)
			req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
			resp, err := http.DefaultClient.Do(req)
			must(t, err)
			defer resp.Body.Close()
			var list struct{ Tags, Repositories []string }
			_ = json.NewDecoder(resp.Body).Decode(&list) // most answers are no list
			return resp.StatusCode, append(list.Tags, list.Repositories...)
		}
		mount := "mount=" + blob + "&from=" + held
		for _, c := range []struct {
			method, path, form string
			status             int
			names              []string
		}{
			{"GET", "_catalog", "", 200, []string{held + "s", "team/app"}},
			{"GET", "_catalog?n=1", "", 200, []string{held + "s"}},
			{"GET", "team/app/tags/list", "", 200, []string{"a", "v1", "v2"}},
			{"GET", "team/app/tags/list?n=2", "", 200, []string{"a", "v1"}},
			{"GET", "team/app/tags/list?n=1&last=a", "", 200, []string{"v1"}},
			{"GET", held + "/tags/list", "", 404, nil},
			{"GET", held + "/manifests/" + secret.Manifest.Digest, "", 404, nil},
			{"GET", held + "/blobs/" + blob, "", 404, nil},
			{"PUT", held + "/manifests/kept", "", 403, nil},
			{"DELETE", held + "/manifests/kept", "", 403, nil},
			{"POST", held + "/blobs/uploads/", "", 403, nil},
			{"POST", "team/app/blobs/uploads/?" + mount, "", 202, nil},
			{"POST", "team/app/blobs/uploads/", mount, 202, nil},
			{"GET", "team/app/blobs/" + blob, "", 404, nil},
			{"POST", "team/app/blobs/uploads/?from=" + held + "s&mount=" + registry.DigestOf(layer(2)), "", 201, nil},
		} {
			if status, names := ask(c.method, c.path, c.form); status != c.status || !slices.Equal(names, c.names) {
				t.Errorf("%s %s: %d %q, want %d %q", c.method, c.path, status, names, c.status, c.names)
			}
		}
		own, err := e.Client(registry.Config{})
		must(t, err)
		for repo, tag := range map[string]string{held: "kept", "team/app": hold} {
			tags, err := own.TagDigests(t.Context(), repo)
			if _, listed := tags[tag]; !listed {
				t.Errorf("the agent's list of %s: %v, %v", repo, tags, err)
			}
		}
	}
}

// The image that a tag had before stays for a time that begins when the tag moves. Each collection is that of a new
// registry, as after a restart.
func TestCollect_KeepsThePreviousImage(t *testing.T) {
	const week = 7 * 24 * time.Hour
	cfg := registry.EmbeddedConfig{Dir: t.TempDir(), Grace: grace, KeepPrevious: func() time.Duration { return week }}
	own, err := embedded(t, cfg).Client(registry.Config{})
	must(t, err)
	img := func(seed uint64) registrytest.Image { return registrytest.NewImage(seed, layer(seed)) }
	tags := []string{"moved", "purged", "trimmed"}
	for i, tag := range tags {
		registrytest.Push(t, own, repo, tag, img(uint64(i)))
	}
	age(t, cfg.Dir, 2*week)
	for i, tag := range tags {
		registrytest.Push(t, own, repo, tag, img(uint64(10+i)))
	}
	req, err := http.NewRequestWithContext(t.Context(), http.MethodDelete,
		embedded(t, cfg).URL()+"/v2/"+repo+"/manifests/"+img(1).Manifest.Digest, nil)
	must(t, err)
	resp, err := http.DefaultClient.Do(req)
	must(t, err)
	must(t, resp.Body.Close())
	if _, err := own.Resolve(t.Context(), repo, img(1).Manifest.Digest); !errors.Is(err, registry.ErrNotFound) {
		t.Errorf("a deleted image: %v", err)
	}
	must(t, own.DeleteTag(t.Context(), repo, "trimmed"))

	after := func(d time.Duration, seeds ...uint64) {
		t.Helper()
		must(t, filepath.Walk(filepath.Join(cfg.Dir, "data"), func(path string, fi fs.FileInfo, err error) error {
			if err != nil {
				return err
			}
			return os.Chtimes(path, time.Time{}, fi.ModTime().Add(-d))
		}))
		collect(t, embedded(t, cfg))
		var want [][]byte
		for _, seed := range seeds {
			want = append(append(want, img(seed).Manifest.Content), img(seed).Blobs...)
		}
		if got := slices.Sorted(slices.Values(stored(t, cfg.Dir)["blobs"])); !slices.Equal(got, digests(want)) {
			t.Fatalf("the storage has %q, want %q", got, digests(want))
		}
	}
	after(2*grace, 0, 10, 11)
	after(week-3*grace, 0, 10, 11)
	_, err = own.Manifest(t.Context(), repo, img(0).Manifest.Digest)
	must(t, err)
	after(2*grace, 10, 11)
}
