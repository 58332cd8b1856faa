package registry_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// TestHarbor_OneTokenForEachProject: Harbor's tokens are valid for all repositories of a project, so reading
// and writing in many of them needs one.
func TestHarbor_OneTokenForEachProject(t *testing.T) {
	t.Parallel()
	h, c := harbor(t, harbortest.Config{})
	h.SetProject("team", harbortest.Project{}) // a project that the client makes needs new tokens
	h.SetProject("lab", harbortest.Project{})
	for i := range 20 {
		repo := fmt.Sprintf("%s/app%d", []string{"team", "lab"}[i%2], i)
		digest := putIndex(t, c, repo, "a", i)
		if d, err := c.Resolve(t.Context(), repo, "a"); err != nil || d.GetDigest() != digest {
			t.Fatalf("%s: %v, %v", repo, d, err)
		}
	}
	tokens := slices.DeleteFunc(h.Requests(), func(r harbortest.Request) bool { return r.Path != "/service/token" })
	if len(tokens) != 2 {
		t.Errorf("%d tokens for two projects", len(tokens))
	}
}

// putIndex puts an empty index, which needs no blobs, and returns its digest.
func putIndex(t *testing.T, c *registry.Client, repo, tag string, n int) string {
	t.Helper()
	content := []byte(fmt.Sprintf(`{"schemaVersion":2,"mediaType":%q,"manifests":[],"annotations":{"n":"%d"}}`,
		registry.MediaTypeOCIIndex, n))
	m := registry.Manifest{MediaType: registry.MediaTypeOCIIndex, Digest: registry.DigestOf(content), Content: content}
	if err := c.PutManifest(t.Context(), repo, tag, m); err != nil {
		t.Fatalf("%s:%s: %s", repo, tag, strings.TrimSpace(err.Error()))
	}
	return m.Digest
}
