package integration

import (
	"archive/zip"
	"bytes"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	ggcr "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"

	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestUpgrade_Deltas_Long: an agent that knows only version 1 of deltas is the province, and another one a city. Each site
// rebuilds an update from the version that it knows.
func TestUpgrade_Deltas_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("long: make test-long runs it")
	}
	t.Parallel()
	dir := releasePrograms(t, "f0f9bd54a67ad0a583057e39f302316455881563")
	old := func(s *site) { s.binary = filepath.Join(dir, "fanoutd") }
	const always = "delta: always\n"
	sites := start(t, spec{name: "hq-a", group: "hq"},
		spec{name: "gd-a", group: "hq/gd", extra: always, laid: old}, spec{name: "sz-a", group: "hq/gd/sz", extra: always},
		spec{name: "hn-a", group: "hq/hn", extra: always}, spec{name: "cs-a", group: "hq/hn/cs", extra: always, laid: old})
	hq := sites["hq-a"]
	lacksDelta := func(name string) bool { return sites[name].metric(`fanout_delta_layers_total{result="rebuilt"}`) == 0 }
	// A maker that gets no processor time for ten seconds refuses a delta, so there may be several updates.
	for version := 1; version <= 10 && slices.ContainsFunc([]string{"gd-a", "sz-a", "hn-a", "cs-a"}, lacksDelta); version++ {
		ref := fmt.Sprint("app/web:", version)
		hq.waitDeliveredEverywhere(ref, push(t, hq, ref, jarImage(t, version)))
	}
	for name, opened := range map[string]bool{"gd-a": false, "cs-a": false, "hn-a": true} {
		s := sites[name]
		if n := s.metric(`fanout_transfer_link_bytes_total{reason="delta"}`); n == 0 || (n < 5000) != opened {
			t.Errorf("the delta for %s has %v bytes", name, n)
		}
	}
	if lacksDelta("sz-a") {
		t.Error("the city below the older province has used no delta")
	}
}

// jarImage returns a version of an image whose layer is a jar. Its smaller entry changes at the start.
func jarImage(t *testing.T, version int) ggcr.Image {
	var jar bytes.Buffer
	w := zip.NewWriter(&jar)
	own, _ := w.Create("own")
	fmt.Fprintf(own, "%s %x", strings.Repeat("v", version), registrytest.Bytes(1, 100_000))
	library, _ := w.Create("library")
	fmt.Fprintf(library, "%x", registrytest.Bytes(2, 400_000))
	_ = w.Close()
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(jar.Bytes())), nil })
	if err != nil {
		t.Fatal(err)
	}
	img, err := mutate.AppendLayers(empty.Image, layer)
	if err != nil {
		t.Fatal(err)
	}
	return img
}
