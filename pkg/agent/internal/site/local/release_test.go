package local

import (
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/agent/internal/testing/parttest"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestReleaser: the tags are listed once, and again after a hold was put. A manifest goes with its last hold.
func TestReleaser(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		const held = registry.HeldRepository
		host := world.New(t, 1).Host("a", "hq")
		fake, once := host.Registry(harbortest.Config{Knobs: harbortest.Knobs{Plain: true}}), host.Env().Transport()
		once.DisableKeepAlives = true
		client, err := registry.New(registry.Config{URL: fake.URL, Transport: once, Username: fake.Username(),
			Password: func() (string, error) { return fake.Password(), nil }})
		must(err)
		r := &Registry{Client: client, Store: parttest.New(t, &config.Config{}).Store, Logger: slog.New(slog.DiscardHandler)}
		img := registrytest.NewImage(1)
		digest := img.Manifest.Digest
		registrytest.Push(t, client, held, digest, img)
		hold := func(n int) { must(r.TagHold(t.Context(), held, fmt.Sprint("app/", n), digest, img.Manifest)) }
		releaser := r.Releaser()
		release := func(n int, last bool) {
			must(releaser.Release(t.Context(), fmt.Sprint("app/", n), digest))
			if _, err := client.Resolve(t.Context(), held, digest); errors.Is(err, registry.ErrNotFound) != last {
				t.Fatalf("the manifest after the release of hold %d: %v", n, err)
			}
		}
		for n := range 10 {
			hold(n)
		}
		for n := range 9 {
			release(n, false)
		}
		hold(10)
		release(9, false)
		release(10, true)
		lists := 0
		for _, req := range fake.Requests() {
			if strings.HasSuffix(req.Path, "/tags/list") {
				lists++
			}
		}
		if lists != 2 {
			t.Errorf("the tags were listed %d times, want 2", lists)
		}

		// An index goes too if it has lost a part, as when a purge runs while it is copied.
		other := registrytest.NewImage(2)
		index := registrytest.NewIndex(img.Manifest, other.Manifest)
		registrytest.Push(t, client, held, digest, img)
		registrytest.Push(t, client, held, other.Manifest.Digest, other)
		must(r.TagHold(t.Context(), held, "app/index", index.Digest, index))
		must(client.DeleteManifest(t.Context(), held, digest))
		must(releaser.Release(t.Context(), "app/index", index.Digest))
		for _, left := range []string{index.Digest, other.Manifest.Digest} {
			if _, err := client.Resolve(t.Context(), held, left); !errors.Is(err, registry.ErrNotFound) {
				t.Errorf("%s after the release of its incomplete index: %v", left, err)
			}
		}
	})
}
