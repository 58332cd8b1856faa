package registry_test

import (
	"errors"
	"net/http"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
	pkgregistry "github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// A manifest refused for another reason is not reported as missing content. If content is missing, the error
// names it, whatever the code.
func TestPutManifest_Refused(t *testing.T) {
	img := registrytest.NewImage(1, []byte("layer"))
	refuse := func(status int, code string) registrytest.Habit {
		return func(next http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/manifests/") {
					registrytest.Refuse(w, r, status, code, "not this one")
					return
				}
				next.ServeHTTP(w, r)
			})
		}
	}
	for name, tc := range map[string]struct {
		status int
		code   string
		lacks  bool // the registry lacks the layer
		want   bool // it is reported
	}{
		"Lacks":         {400, "MANIFEST_INVALID", true, true},
		"LacksNotFound": {404, "BLOB_UNKNOWN", true, true},
		"HasAll":        {400, "MANIFEST_INVALID", false, false},
		"Denied":        {403, "DENIED", true, false},
		"Immutable":     {412, "PRECONDITION", true, false},
		"Unavailable":   {503, "UNAVAILABLE", true, false},
	} {
		t.Run(name, func(t *testing.T) {
			d := registrytest.NewDouble(t, embedded(t, pkgregistry.EmbeddedConfig{}).URL(),
				refuse(tc.status, tc.code))
			c := client(t, registry.Config{URL: d.URL})
			pushBlob(t, c, repo, img.Blobs[0])
			if !tc.lacks {
				pushBlob(t, c, repo, img.Blobs[1])
			}
			err := c.PutManifest(t.Context(), repo, "v1", img.Manifest)
			var e *registry.Error
			if !errors.As(err, &e) || e.Status != tc.status || e.Code != tc.code {
				t.Fatalf("error %v, want the registry's", err)
			}
			if got := errors.Is(err, registry.ErrBlobUnknown); got != tc.want {
				t.Errorf("%v: ErrBlobUnknown %v, want %v", err, got, tc.want)
			}
			if tc.want {
				wantNot(t, err, registry.ErrNotFound)
				if want := registry.DigestOf(img.Blobs[1]); len(e.Missing) != 1 || e.Missing[0] != want {
					t.Errorf("missing %v, want %s", e.Missing, want)
				}
			}
		})
	}
}

// TestManifestTypeRefused: the error names the refused type, such as that of a Docker image in zot.
func TestManifestTypeRefused(t *testing.T) {
	h, c := harbor(t, harbortest.Config{Knobs: harbortest.Knobs{Plain: true}})
	h.AddFault(harbortest.Fault{Match: harbortest.On("PUT", "/manifests/"),
		Status: http.StatusUnsupportedMediaType, Code: "MANIFEST_INVALID", Message: "manifest invalid"})
	m := registrytest.NewDockerImage(1, nil).Manifest
	if err := c.PutManifest(t.Context(), "app/web", "1", m); err == nil ||
		!strings.Contains(err.Error(), m.MediaType+": manifest invalid") {
		t.Errorf("error %v", err)
	}
}
