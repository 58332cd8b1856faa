package registry_test

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/registry"
)

// serve returns a client of a registry without accounts that has a handler.
func serve(t *testing.T, handler http.HandlerFunc) *registry.Client {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/v2/" {
			handler(w, r)
		}
	}))
	t.Cleanup(server.Close)
	c, err := registry.New(registry.Config{Type: registry.TypeOCI, URL: server.URL, Transport: server.Client().Transport})
	must(t, err)
	return c
}

// The refusal of an object storage is not about the account, and its text may repeat the signed URL.
func TestStorageRefuses(t *testing.T) {
	for _, code := range []int{400, 401, 403, 404, 503} {
		refuse := func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(code)
			fmt.Fprintf(w, "<Error><Code>SignatureDoesNotMatch</Code><Request>%s</Request></Error>", r.URL.RawQuery)
		}
		storage := httptest.NewServer(http.HandlerFunc(refuse))
		defer storage.Close()
		for _, at := range []string{storage.URL, ""} { // the storage may be behind the registry's own proxy
			c := serve(t, func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/bucket" {
					refuse(w, r)
					return
				}
				http.Redirect(w, r, at+"/bucket?X-Amz-Signature=planted", http.StatusTemporaryRedirect)
			})
			_, err := c.OpenBlob(t.Context(), repo, registry.DigestOf(nil), 0, -1)
			wantWords(t, err, strings.TrimPrefix(at, "http://"), "redirects", "SignatureDoesNotMatch")
			if strings.Contains(err.Error(), "planted") || errors.Is(err, registry.ErrDenied) || errors.Is(err, registry.ErrUnauthorized) ||
				errors.Is(err, registry.ErrNotFound) != (code == 404) || errors.Is(err, registry.ErrUnavailable) == (code == 404) {
				t.Errorf("%d at %q: %v", code, at, err)
			}
		}
	}
}

// The digest of a manifest in schema 1 leaves out its signatures. That is no damage, and its tag can be read.
func TestSchema1(t *testing.T) {
	digest := registry.DigestOf([]byte(`{"schemaVersion":1}`))
	for _, head := range []bool{true, false} {
		c := serve(t, func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodHead && !head {
				w.WriteHeader(http.StatusMethodNotAllowed)
				return
			}
			w.Header().Set("Content-Type", "application/vnd.docker.distribution.manifest.v1+prettyjws")
			w.Header().Set("Docker-Content-Digest", digest)
			fmt.Fprint(w, `{"schemaVersion":1,"signatures":[]}`)
		})
		if d, err := c.Resolve(t.Context(), repo, "2016"); err != nil || d.GetDigest() != digest {
			t.Errorf("got %v, %v", d, err)
		}
		_, err := c.Manifest(t.Context(), repo, digest)
		if wantWords(t, err, "schema 1"); errors.Is(err, registry.ErrDigest) || !errors.Is(err, registry.ErrUnsupported) {
			t.Errorf("got %v", err)
		}
	}
}
