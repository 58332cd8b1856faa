package agent

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/deliver"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestPassing_LayerLargerThanSpools: a layer of three times the size of the spools reaches every site. It
// crosses each link once.
func TestPassing_LayerLargerThanSpools(t *testing.T) { inWorld(t, testPassingLayerLargerThanSpools) }

func testPassingLayerLargerThanSpools(t *testing.T) {
	gates := map[string]*gate{}
	for _, group := range []string{"hq/gd", "hq/gd/sz"} {
		gates[group] = newGate(t, embeddedRegistry(t))
		gates[group].config = fmt.Sprintf("{type: oci, url: %q}\nlimits: {spool: 4MiB}", gates[group].url)
	}
	tree := runTree(t, gates, "hq", "hq/gd", "hq/gd/sz")
	const size = 12 << 20
	d := tree["hq"].putArtifact("app/large", "1", nil, layerWithRightSize(registrytest.Bytes(1, size)), layerWithRightSize(registrytest.Bytes(2, 3<<20)))
	for group := range gates {
		site := tree[group]
		site.waitServes("app/large:1", d.GetDigest())
		if err := site.checkComplete("app/large", d.GetDigest()); err != nil {
			t.Errorf("%s: %v", group, err)
		}
		if n := site.sumMetric("fanout_transfer_received_bytes_total", ""); n > (size+3<<20)*21/20 {
			t.Errorf("%s received %d bytes", group, n)
		}
		if left, err := site.Store.Values(deliver.UploadKeys); err != nil || len(left) > 0 {
			t.Errorf("%s still stores completed uploads: %v, %v", group, left, err)
		}
	}
}

// TestPassing_ContinuesWhereTheRegistryIs: a registry refuses the rest of a layer that is larger than the
// spool. When it accepts data again, the upload resumes, and what it has is not fetched again.
func TestPassing_ContinuesWhereTheRegistryIs(t *testing.T) {
	inWorld(t, testPassingContinuesWhereTheRegistryIs)
}

func testPassingContinuesWhereTheRegistryIs(t *testing.T) {
	g := newGate(t, embeddedRegistry(t))
	g.config = fmt.Sprintf("{type: oci, url: %q}\nlimits: {spool: 4MiB}", g.url)
	var parts atomic.Int64
	g.refuseRequests(func(r *http.Request) bool {
		return r.Method == http.MethodPatch && strings.Contains(r.URL.Path, "app/large") && parts.Add(1) > 12
	})
	tree := runTree(t, map[string]*gate{"hq/gd": g}, "hq", "hq/gd")
	gd := tree["hq/gd"]
	const size = 12 << 20
	d := tree["hq"].putArtifact("app/large", "1", nil, layerWithRightSize(registrytest.Bytes(1, size)))
	gd.waitRefState("app/large:1", "failed", "DENIED")
	left, err := gd.Store.Values(deliver.UploadKeys)
	if err != nil || len(left) != 1 {
		t.Fatalf("stored uploads: %v, %v", left, err)
	}
	g.refuseRequests(nil)
	gd.waitServes("app/large:1", d.GetDigest())
	if n := gd.sumMetric("fanout_transfer_received_bytes_total", ""); n > size*3/2 {
		t.Errorf("%d bytes were received of a layer of %d", n, size)
	}
}
