package registry_test

import (
	"errors"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestEmbedded_WhyMissing: who learns why a tag is missing, and who keeps the 404.
func TestEmbedded_WhyMissing(t *testing.T) {
	t.Parallel()
	d := newDomain(t)
	cfg := d.secure(registry.EmbeddedAuth{Htpasswd: users(t, filepath.Join(t.TempDir(), "users"), "alice", "secret")})
	cfg.WhyMissing = func(_, tag string) string {
		if tag == "typo" {
			return ""
		}
		return "it is late"
	}
	e := embedded(t, cfg)
	own, err := e.Client(registry.Config{})
	must(t, err)
	t.Cleanup(own.CloseIdle)
	registrytest.Push(t, own, "app/web", "1", registrytest.NewImage(1, []byte("layer")))
	hex := strings.Repeat("a", 64)
	const docker = "docker/28.5.2 os/linux arch/amd64 containerd-client/2.1.9 storage-driver/overlayfs"
	for _, tt := range []struct{ name, method, path, header, value, want string }{
		{"containerd", "HEAD", "2?ns=hq", "", "", "409 it is late"},
		{"GET", "GET", "2", "", "", `404 Not Found{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown: it is late"`},
		{"present", "HEAD", "1?ns=hq", "", "", "200 OK"},
		{"no reason", "HEAD", "typo?ns=hq", "", "", "404"},
		{"no mirror", "HEAD", "2", "", "", "404"},
		{"digest", "HEAD", "sha256:" + hex + "?ns=hq", "", "", "404"},
		{"signature", "HEAD", "sha256-" + hex + ".sig?ns=hq", "", "", "404"},
		{"push", "HEAD", "2?ns=hq", "Accept", registry.MediaTypeOCIManifest + ", */*", "404"},
		{"Docker", "HEAD", "2?ns=hq", "User-Agent", docker, "409 it is late"},
		{"Docker without a mirror", "HEAD", "2", "User-Agent", docker, "404"},
		{"Docker's classic store", "HEAD", "2?ns=hq", "User-Agent", "docker/28.5.2 os/linux arch/amd64", "404"},
		{"other client", "HEAD", "2?ns=hq", "User-Agent", "buildkit/v0.20", "404"},
		{"proxy", "HEAD", "2?ns=hq", "X-Forwarded-Proto", "https", "404"},
		{"no login", "GET", "2", "Authorization", "", "401"},
	} {
		req, err := http.NewRequestWithContext(t.Context(), tt.method, e.URL()+"/v2/app/web/manifests/"+tt.path, nil)
		must(t, err)
		req.SetBasicAuth("alice", "secret")
		req.Header.Set("User-Agent", "containerd/v2.0.5")
		req.Header.Set("Accept", registry.MediaTypeOCIManifest+", "+registry.MediaTypeOCIIndex+", */*")
		if tt.header != "" {
			req.Header.Set(tt.header, tt.value)
		}
		resp, err := d.transport(nil).RoundTrip(req)
		must(t, err)
		body, err := io.ReadAll(resp.Body)
		must(t, errors.Join(err, resp.Body.Close()))
		got := resp.Status + string(body)
		if !strings.HasPrefix(got, tt.want) || strings.Contains(got, "late") != strings.Contains(tt.want, "late") {
			t.Errorf("%s: got %s, want %s", tt.name, got, tt.want)
		}
	}
}
