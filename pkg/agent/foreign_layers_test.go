package agent

import (
	"bytes"
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	"golang.org/x/time/rate"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/audit"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/source"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/sweep"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/transfer"
	"github.com/fanout-io/fanout/proto/fanout/transfer/v1"
)

// TestForeignLayers: sites get the foreign layers that headquarters has, and deliver an image without the
// others. The next check finds a layer that reaches headquarters later.
func TestForeignLayers(t *testing.T) { inWorld(t, testForeignLayers) }

func testForeignLayers(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd", "hq/gd/sz")
	hq, gd, sz := tree["hq"], tree["hq/gd"], tree["hq/gd/sz"]
	own, has, lacks := []byte("own"), []byte("foreign, pushed on purpose"), []byte("foreign, not pushed")
	hq.putBlob("win/a", has)
	image := hq.putArtifact("win/a", "1", map[string]any{"layers": []any{foreignLayer(has), foreignLayer(lacks)}}, layerWithRightSize(own))
	for _, site := range []*live{gd, sz} {
		site.waitServes("win/a:1", image.GetDigest())
		site.waitRefState("win/a:1", "")
		site.waitBlob("win/a", registry.DigestOf(has)) // the layer is delivered before the tag
		if _, err := site.Registry.StatBlob(t.Context(), "win/a", registry.DigestOf(lacks)); err == nil {
			t.Error("headquarters has a layer that nobody pushed")
		}
	}
	for _, site := range tree {
		if done, diffs := site.runVerify(); done.GetState() != "equal" {
			t.Errorf("%s: %v, %v", site.Config.Site, done, diffs)
		}
	}

	hq.putBlob("win/a", lacks)
	done, diffs := sz.runVerify()
	if done.GetState() != "different" || len(diffs) != 1 || diffs[0].GetKind() != local.KindMissingBlob ||
		diffs[0].GetDigest() != registry.DigestOf(lacks) {
		t.Errorf("after it came to headquarters: %v, %v", done, diffs)
	}
	w := &audit.ItemChecker{Auditor: sz.auditor, Limiter: rate.NewLimiter(audit.ScrubRate, audit.MinBurst), Metrics: sz.Counts.Scrub}
	for item := range sz.auditor.ScrubList(t.Context(), "", "") {
		if !w.Check(t.Context(), item) {
			t.Errorf("%s was not checked", item.Digest)
		}
	}
	sz.waitBlob("win/a", registry.DigestOf(lacks))
	sz.waitRefState("win/a:1", "")
}

// TestForeignLayers_SourceAway: the image waits while a source can't report whether it has the layer.
func TestForeignLayers_SourceAway(t *testing.T) { inWorld(t, testForeignLayersSourceAway) }

func testForeignLayersSourceAway(t *testing.T) {
	g := newGate(t, embeddedRegistry(t))
	tree := runTree(t, map[string]*gate{"hq": g}, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	layer := []byte("foreign")
	hq.putBlob("win/a", layer)
	g.refuseRequests(func(r *http.Request) bool { return strings.HasSuffix(r.URL.Path, registry.DigestOf(layer)) })
	image := hq.putArtifact("win/a", "", map[string]any{"layers": []any{foreignLayer(layer)}})
	hq.publishUnchecked("win/a:1", image)
	gd.waitRefState("win/a:1", "failed", "foreign layer")
	if shown := gd.servedDigest("win/a:1"); shown != "" {
		t.Errorf("it shows %s", shown)
	}
	g.refuseRequests(func(*http.Request) bool { return false })
	gd.waitServes("win/a:1", image.GetDigest())
	gd.waitBlob("win/a", registry.DigestOf(layer))

	// A site that has the image knows that the missing layers were never there, unless it subscribes to
	// some platforms only.
	gd.waitRefState("win/a:1", "")
	p := audit.PurposeOf(gd.recordOf("win/a:1"), image.GetDigest())
	wants, err := registry.ParsePlatforms([]string{"linux/amd64"})
	must(t, err)
	some := &source.Local{Registry: gd.registry, Checks: gd.Checks, Store: gd.Store, Platforms: wants}
	if all, part := gd.content.HasWholeImage(p), some.HasWholeImage(p); !all || part {
		t.Errorf("whole: %v; with some platforms: %v", all, part)
	}

	// A layer that can't be checked is not reported as intact.
	hq.waitServes("win/a:1", image.GetDigest()) // headquarters pushes the tag itself, maybe after the province
	g.refuseRequests(func(r *http.Request) bool { return strings.HasSuffix(r.URL.Path, registry.DigestOf(layer)) })
	if _, diffs := hq.runVerify(); len(diffs) != 1 || diffs[0].GetKind() != local.KindUnreadable ||
		diffs[0].GetDigest() != registry.DigestOf(layer) {
		t.Errorf("where the registry refuses the layer: %v", diffs)
	}
}

// TestForeignLayers_EarlierVersion: an earlier version refuses the question for foreign layers. The image
// is delivered without them.
func TestForeignLayers_EarlierVersion(t *testing.T) { inWorld(t, testForeignLayersEarlierVersion) }

func testForeignLayersEarlierVersion(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	layer := []byte("foreign")
	hq.putBlob("win/a", layer)
	image := hq.putArtifact("win/a", "", map[string]any{"layers": []any{foreignLayer(layer)}})
	config := registry.DigestOf([]byte("{}"))
	hq.content.Closures.Put(image.GetDigest(), source.Closure{image.GetDigest(): true, config: false}) // as an earlier version has it
	hq.publishUnchecked("win/a:1", image)
	gd.waitServes("win/a:1", image.GetDigest())
	if _, err := gd.Registry.StatBlob(t.Context(), "win/a", registry.DigestOf(layer)); !errors.Is(err, registry.ErrNotFound) {
		t.Errorf("the layer: %v", err)
	}
	gd.waitRefState("win/a:1", "accepted", "s0 runs a version that does not carry foreign layers")
	hq.content.Closures.Put(image.GetDigest(), nil) // upgraded
	time.Sleep(refs.LayersRetry)
	gd.waitBlob("win/a", registry.DigestOf(layer))
	gd.waitRefState("win/a:1", "")
}

// TestBuildCache: an index whose entries are layers is delivered with them.
func TestBuildCache(t *testing.T) { inWorld(t, testBuildCache) }

func testBuildCache(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd", "hq/gd/sz")
	hq, sz := tree["hq"], tree["hq/gd/sz"]
	layer, config := bytes.Repeat([]byte("layer"), 1000), []byte(`{"layers":[]}`)
	hq.putBlob("app/cache", layer)
	hq.putBlob("app/cache", config)
	digest := hq.putRaw("app/cache", "main", registry.MediaTypeOCIIndex, map[string]any{"manifests": []any{
		map[string]any{"mediaType": "application/vnd.oci.image.layer.v1.tar+gzip", "digest": registry.DigestOf(layer), "size": len(layer)},
		map[string]any{"mediaType": "application/vnd.buildkit.cacheconfig.v0", "digest": registry.DigestOf(config), "size": len(config)},
	}})
	sz.waitServes("app/cache:main", digest)
	for _, b := range [][]byte{layer, config} {
		if _, err := sz.Registry.StatBlob(t.Context(), "app/cache", registry.DigestOf(b)); err != nil {
			t.Error(err)
		}
	}
	if done, diffs := sz.runVerify(); done.GetState() != "equal" {
		t.Errorf("%v, %v", done, diffs)
	}
	// An earlier version asks for the layers as manifests. Headquarters must not read one as such.
	req := &transferv1.ManifestsRequest{Caller: &transferv1.Caller{Site: "old"},
		Purpose: audit.PurposeOf(hq.recordOf("app/cache:main"), digest)}
	if _, err := (&source.Server{Sites: hq.sites}).ServeManifest(t.Context(), req, registry.DigestOf(layer)); transfer.OlderVersionOf(err).Error() != "old runs a version that does not carry build caches" {
		t.Errorf("a layer as a manifest: %v", err)
	}
}

// TestPlatformDeleted: a registry that lost a platform of an image gets it back, headquarters' from below. It reports the
// deletion, or the sweep finds it.
func TestPlatformDeleted(t *testing.T) { inWorld(t, testPlatformDeleted) }

func testPlatformDeleted(t *testing.T) {
	g := newGate(t, embeddedRegistry(t))
	tree := runTree(t, map[string]*gate{"hq/gd": g}, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	platform := hq.putArtifact("app/a", "", nil, layerWithRightSize([]byte("platform")))
	index := hq.putRaw("app/a", "1", registry.MediaTypeOCIIndex, map[string]any{"manifests": []any{
		map[string]any{"mediaType": platform.GetMediaType(), "digest": platform.GetDigest(), "size": platform.GetSize()},
	}})
	for _, site := range []*live{hq, gd} {
		site.waitServes("app/a:1", index)
		site.waitRefState("app/a:1", "")
	}
	for _, site := range []*live{hq, gd} {
		site.request(http.MethodDelete, "/v2/app/a/manifests/"+platform.GetDigest(), "", nil)
		if site == gd { // its registry sends no notifications
			s := sweep.New(site.sweeper.Deps)
			s.Begin(true)
			must(t, s.CheckPlatforms(t.Context(), site.recordOf("app/a:1")))
		}
		eventually(t, site.Config.Site+" has the platform again", func() error {
			_, err := site.Registry.Resolve(t.Context(), "app/a", platform.GetDigest())
			return err
		})
	}
}
