package registry_test

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	pkgregistry "github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

func under(project string) func(string) (string, error) {
	return func(repo string) (string, error) { return project + "/" + repo, nil }
}

// TestRename: all requests use the repository's name in the registry, and errors have the name that the
// caller used.
func TestRename(t *testing.T) {
	t.Parallel()
	e := embedded(t, pkgregistry.EmbeddedConfig{})
	d := registrytest.NewDouble(t, e.URL(), registrytest.NamesBelow("mirror"))
	c, plain := client(t, registry.Config{URL: d.URL, Rename: under("mirror")}),
		client(t, registry.Config{URL: e.URL()})
	img := registrytest.NewImage(1, registrytest.Bytes(1, 1<<20))
	registrytest.Push(t, c, "library/app", "1", img)
	signature := registrytest.NewArtifact("signature", "x", &img.Manifest)
	registrytest.Push(t, c, "library/app", "sig", signature)
	for name, client := range map[string]*registry.Client{"library/app": c, "mirror/library/app": plain} {
		if got, err := client.Resolve(t.Context(), name, "1"); err != nil ||
			got.GetDigest() != img.Manifest.Digest {
			t.Errorf("%s shows %v, %v", name, got, err)
		}
		if got, err := client.Referrers(t.Context(), name, img.Manifest.Digest); err != nil || len(got) != 1 {
			t.Errorf("%s has referrers %v, %v", name, got, err)
		}
	}
	for _, content := range img.Blobs {
		digest := registry.DigestOf(content)
		mounted, err := c.PushBlob(t.Context(), "other", digest, registrytest.Whole(content),
			"mirror/library/app")
		if err != nil || !mounted {
			t.Errorf("%s was mounted: %t, %v", digest, mounted, err)
		}
	}
	if err := c.DeleteTag(t.Context(), "library/app", "1"); err != nil {
		t.Error(err)
	}
	if _, err := plain.Resolve(t.Context(), "mirror/library/app", "1"); !errors.Is(err, registry.ErrNotFound) {
		t.Errorf("the tag was not deleted: %v", err)
	}
	_, err := c.Manifest(t.Context(), "library/app", "none")
	if err == nil || !strings.Contains(err.Error(), "library/app:none (mirror/library/app in the registry)") {
		t.Errorf("the error does not name both: %v", err)
	}
}

// TestRename_Harbor: projects and tokens use the names in the registry.
func TestRename_Harbor(t *testing.T) {
	t.Parallel()
	_, c := harbor(t, harbortest.Config{}, func(cfg *registry.Config) { cfg.Rename = under("library") })
	img := registrytest.NewImage(2, registrytest.Bytes(2, 1000))
	registrytest.Push(t, c, "web", "1", img)
	var repos []string
	for repo, err := range c.Repositories(t.Context()) {
		if err != nil {
			t.Fatal(err)
		}
		repos = append(repos, repo)
	}
	if !slices.Contains(repos, "library/web") {
		t.Errorf("it lists %v", repos)
	}
	if q, err := c.Quota(t.Context(), "web"); err != nil || q.Project != "library" {
		t.Errorf("quota %+v, %v", q, err)
	}
}

// TestRename_Refused: no request is sent about a repository that the registry cannot have.
func TestRename_Refused(t *testing.T) {
	t.Parallel()
	taken := errors.New("taken")
	d := registrytest.NewDouble(t, embedded(t, pkgregistry.EmbeddedConfig{}).URL())
	c := client(t, registry.Config{URL: d.URL, Rename: func(repo string) (string, error) {
		if repo == "a" {
			return "b", taken
		}
		return "", nil
	}})
	img := registrytest.NewImage(3, []byte("x"))
	err := c.PutManifest(t.Context(), "a", "1", img.Manifest)
	if !errors.Is(err, taken) || !errors.Is(err, registry.ErrName) || errors.Is(err, registry.ErrUnavailable) {
		t.Errorf("got %v, want one that is %v and a refused name", err, taken)
	}
	if err := c.PutManifest(t.Context(), "c", "1", img.Manifest); !errors.Is(err, registry.ErrName) {
		t.Errorf("an empty name: %v", err)
	}
	if sent := d.Requests("/v2/"); len(sent) > 0 {
		t.Errorf("it was asked: %v", sent)
	}
}
