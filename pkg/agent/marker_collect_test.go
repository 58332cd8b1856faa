package agent

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"

	"github.com/distribution/distribution/v3/registry/storage"
	"github.com/distribution/distribution/v3/registry/storage/driver/filesystem"
	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/remote"
	"github.com/google/go-containerregistry/pkg/v1/validate"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/registry"
)

// TestMarker_DistributionCollects: the garbage collection of the distribution registry fails as a whole at a repository
// without blobs, so the marker has one.
func TestMarker_DistributionCollects(t *testing.T) { inWorld(t, testMarkerDistributionCollects) }

func testMarkerDistributionCollects(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	eventually(t, "the registry has a marker", func() error {
		_, err := hq.Registry.Resolve(t.Context(), registry.MarkerRepository, registry.MarkerTag(hq.Config.Site))
		return err
	})
	driver := filesystem.New(filesystem.DriverParameters{RootDirectory: filepath.Join(hq.Config.Registry.Data, "data"), MaxThreads: 100})
	all, err := storage.NewRegistry(t.Context(), driver)
	must(t, err)
	if err := storage.MarkAndSweep(t.Context(), driver, all, storage.GCOpts{DryRun: true, Quiet: true}); err != nil {
		t.Error(err)
	}
}

// TestMarker_EarlierForm: the marker of an earlier version is no loss. It becomes an ordinary image, whose counter an
// earlier version still finds.
func TestMarker_EarlierForm(t *testing.T) { inWorld(t, testMarkerEarlierForm) }

func testMarkerEarlierForm(t *testing.T) {
	m := newMaster(t, embeddedRegistry(t), "")
	m.start().waitReady()
	m.waitMarker()
	m.stop()
	tag := registry.MarkerTag(m.cfg.Site)
	ref, err := name.ParseReference(strings.TrimPrefix(m.cfg.Registry.URL, "http://")+"/"+registry.MarkerRepository+":"+tag, name.Insecure)
	must(t, err)
	read := func() (img v1.Image, counter string) {
		img, err := remote.Image(ref, viaTestNetwork(t))
		must(t, err)
		manifest, err := img.Manifest()
		must(t, err)
		return img, manifest.Annotations["io.fanout.counter"]
	}
	_, counter := read()
	client := registryClient(t, registry.Config{URL: m.cfg.Registry.URL})
	empty := registry.DigestOf([]byte("{}"))
	if _, err := client.PushBlob(t.Context(), registry.MarkerRepository, empty, local.InMemory("{}")); err != nil {
		t.Fatal(err)
	}
	earlier := registry.Manifest{MediaType: registry.MediaTypeOCIManifest, Content: fmt.Appendf(nil,
		`{"schemaVersion":2,"mediaType":%q,"config":{"mediaType":"application/vnd.oci.empty.v1+json","digest":%q,"size":2},`+
			`"layers":[],"annotations":{"io.fanout.counter":%q}}`, registry.MediaTypeOCIManifest, empty, counter)}
	must(t, client.PutManifest(t.Context(), registry.MarkerRepository, tag, earlier))
	m.start().waitReady()
	eventually(t, "the marker is an ordinary image", func() error {
		img, now := read()
		manifest, err := img.Manifest()
		if err != nil || !manifest.Config.MediaType.IsConfig() || len(manifest.Layers) != 1 || now == counter || now == "" {
			return fmt.Errorf("%+v, %v", manifest, err)
		}
		return validate.Image(img)
	})
	if losses := m.history.LastLoss().Losses; losses != 0 {
		t.Errorf("%d losses", losses)
	}
}
