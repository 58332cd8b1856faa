package registry_test

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-containerregistry/pkg/authn"
	"github.com/google/go-containerregistry/pkg/name"
	"github.com/google/go-containerregistry/pkg/v1/random"
	"github.com/google/go-containerregistry/pkg/v1/remote"

	"github.com/fanout-io/fanout/pkg/registry"
)

// behindProxy puts a proxy that drops the port from Host in front of a registry. The transport reaches that proxy at
// address, and reaches nothing else.
func behindProxy(t *testing.T, e *registry.Embedded, address string) *http.Transport {
	target, err := url.Parse(e.URL())
	must(t, err)
	proxy := httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(target)
			r.Out.Host, _, _ = strings.Cut(r.In.Host, ":")
		},
		ModifyResponse: func(resp *http.Response) error {
			for _, header := range []string{"Location", "Link"} {
				if value := resp.Header.Get(header); strings.Contains(value, "://") {
					t.Errorf("%s %s: the %s %s is not relative", resp.Request.Method, resp.Request.URL.Path, header, value)
				}
			}
			return nil
		},
	})
	t.Cleanup(proxy.Close)
	return &http.Transport{DialContext: func(ctx context.Context, network, wanted string) (net.Conn, error) {
		if wanted != address {
			return nil, fmt.Errorf("nothing listens at %s", wanted)
		}
		return new(net.Dialer).DialContext(ctx, network, proxy.Listener.Addr().String())
	}}
}

func TestEmbedded_ProxyDropsPort(t *testing.T) {
	t.Parallel()
	file := users(t, filepath.Join(t.TempDir(), "users"), "alice", "secret")
	login := remote.WithAuth(&authn.Basic{Username: "alice", Password: "secret"})
	tokens := &registry.EmbeddedAuth{Htpasswd: file, AnonymousPull: true}
	for _, tt := range []struct {
		name, address string
		auth          *registry.EmbeddedAuth
	}{
		{"open", "registry.test:8080", nil},
		{"passwords", "registry.test:8080", &registry.EmbeddedAuth{Htpasswd: file}},
		{"tokens", "registry.test:8080", tokens},
		{"tokens at the default port", "registry.test:80", tokens},
	} {
		t.Run(tt.name, func(t *testing.T) {
			via := remote.WithTransport(behindProxy(t, embedded(t, registry.EmbeddedConfig{Auth: tt.auth}), tt.address))
			repo, err := name.NewRepository(strings.TrimSuffix(tt.address, ":80")+"/app/web", name.Insecure)
			must(t, err)
			img, err := random.Image(100, 1)
			must(t, err)
			must(t, remote.Write(repo.Tag("1"), img, via, login))
			must(t, remote.Write(repo.Tag("2"), img, via, login))
			tags, err := remote.List(repo, via, login, remote.WithPageSize(1))
			if err != nil || len(tags) != 2 {
				t.Errorf("the pages have the tags %v: %v", tags, err)
			}
		})
	}
}

// TestEmbedded_ProxyAtDefaultPort: clients that follow no redirect at /v2/ get none.
func TestEmbedded_ProxyAtDefaultPort(t *testing.T) {
	t.Parallel()
	file := users(t, filepath.Join(t.TempDir(), "users"), "alice", "secret")
	e := embedded(t, registry.EmbeddedConfig{Auth: &registry.EmbeddedAuth{Htpasswd: file, AnonymousPull: true}})
	via := behindProxy(t, e, "registry.test:80")

	healthCheck, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://registry.test/v2/", http.NoBody)
	must(t, err)
	healthCheck.Header.Set("User-Agent", "curl/8.5.0")
	resp, err := via.RoundTrip(healthCheck)
	must(t, err)
	resp.Body.Close()
	if resp.StatusCode != http.StatusUnauthorized {
		t.Errorf("a health check gets %s", resp.Status)
	}

	c, err := registry.New(registry.Config{URL: "http://registry.test", Transport: via})
	must(t, err)
	must(t, c.Ping(t.Context()))
}
