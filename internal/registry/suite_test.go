package registry_test

import (
	"io"
	"log"
	"net/http/httptest"
	"os"
	"testing"

	ggcr "github.com/google/go-containerregistry/pkg/registry"

	"github.com/fanout-io/fanout/internal/registry"
	pkgregistry "github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

func TestSuite_GGCR(t *testing.T) {
	srv := httptest.NewServer(ggcr.New(ggcr.Logger(log.New(io.Discard, "", 0))))
	t.Cleanup(srv.Close)
	registrytest.Suite(t, func(t *testing.T) *registry.Client {
		return client(t, registry.Config{URL: srv.URL, ChunkBytes: 5 << 20})
	}, registrytest.Traits{SharedBlobs: true, Unchecked: true})
}

func TestSuite_GGCRReferrers(t *testing.T) {
	srv := httptest.NewServer(ggcr.New(ggcr.Logger(log.New(io.Discard, "", 0)),
		ggcr.WithReferrersSupport(true)))
	t.Cleanup(srv.Close)
	registrytest.Suite(t, func(t *testing.T) *registry.Client {
		return client(t, registry.Config{URL: srv.URL})
	},
		registrytest.Traits{SharedBlobs: true, Unchecked: true, NoArtifactType: true})
}

func TestSuite_Harbor(t *testing.T) {
	for name, knobs := range map[string]harbortest.Knobs{
		"Default":     {},
		"Basic":       {BasicChallenge: true},
		"NoCatalog":   {NoCatalog: true},
		"NoReferrers": {NoReferrers: true},
		"Version2.7":  {Version: "v2.7.4"},
		"OldHeaders":  {NoDigestHeader: true, RelativeLocations: true, IgnoreRange: true, PageSize: 2},
		"NoOpenRange": {NoOpenRange: true, Sessions3: true},
		"Plain":       {Plain: true, NoReferrers: true, PageSize: 3},
		"PlainOpen":   {Plain: true, Open: true},
	} {
		t.Run(name, func(t *testing.T) {
			registrytest.Suite(t, func(t *testing.T) *registry.Client {
				_, c := harbor(t, harbortest.Config{Knobs: knobs},
					func(cfg *registry.Config) { cfg.ChunkBytes = 3 << 20 })
				return c
			}, registrytest.Traits{})
		})
	}
}

func TestSuite_PlainNoDelete(t *testing.T) {
	registrytest.Suite(t, func(t *testing.T) *registry.Client {
		_, c := harbor(t, harbortest.Config{Knobs: harbortest.Knobs{Plain: true, NoDelete: true}})
		return c
	}, registrytest.Traits{NoTagDelete: true})
}

// TestSuite_Real runs with a registry whose address is in the environment.
func TestSuite_Real(t *testing.T) {
	address := os.Getenv("FANOUT_TEST_REGISTRY")
	if address == "" {
		t.Skip("skipped: FANOUT_TEST_REGISTRY (and _TYPE, _USERNAME, _PASSWORD, _BELOW) name no registry")
	}
	registrytest.Suite(t, func(t *testing.T) *registry.Client {
		return client(t, registry.Config{
			URL: address, Type: os.Getenv("FANOUT_TEST_REGISTRY_TYPE"),
			Username: os.Getenv("FANOUT_TEST_REGISTRY_USERNAME"),
			Password: secret(os.Getenv("FANOUT_TEST_REGISTRY_PASSWORD")),
		})
	}, registrytest.Traits{Below: os.Getenv("FANOUT_TEST_REGISTRY_BELOW")})
}

// TestHasReferrersAPI: one request is enough to detect a registry without the API. Any unclear response
// counts as having it.
func TestHasReferrersAPI(t *testing.T) {
	digest := registry.DigestOf([]byte("any"))
	want := func(name string, c *registry.Client, want bool) {
		t.Helper()
		if got, err := c.HasReferrersAPI(t.Context(), "app/web", digest); err != nil || got != want {
			t.Errorf("%s: got %v, %v, want %v", name, got, err, want)
		}
	}
	for _, api := range []bool{true, false} { // without it, the registry responds with its own code
		srv := httptest.NewServer(ggcr.New(ggcr.Logger(log.New(io.Discard, "", 0)),
			ggcr.WithReferrersSupport(api)))
		t.Cleanup(srv.Close)
		want("ggcr", client(t, registry.Config{URL: srv.URL}), true)
	}
	want("embedded", client(t, registry.Config{URL: embedded(t, pkgregistry.EmbeddedConfig{}).URL()}), true)
	_, c := harbor(t, harbortest.Config{Knobs: harbortest.Knobs{Plain: true, NoReferrers: true}})
	want("plain", c, false)
}
