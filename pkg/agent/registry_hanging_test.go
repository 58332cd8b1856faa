package agent

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestAway_HangingRegistry: a registry accepts connections and never answers. The site below its site gets a new
// image all the same. The manifest is too large to come with the record, a layer too large for the spool in between, and
// headquarters lacks a foreign layer.
func TestAway_HangingRegistry(t *testing.T) { inWorld(t, testAwayHangingRegistry) }

func testAwayHangingRegistry(t *testing.T) {
	g := newGate(t, embeddedRegistry(t))
	g.config = fmt.Sprintf("{type: oci, url: %q}\nlimits: {spool: 4MiB}", g.url)
	tree := runTree(t, map[string]*gate{"hq/gd": g}, "hq", "hq/gd", "hq/gd/sz")
	hq, gd, sz := tree["hq"], tree["hq/gd"], tree["hq/gd/sz"]
	back := make(chan struct{})
	answers := sync.OnceFunc(func() { close(back) })
	defer answers()
	g.refuseRequests(func(r *http.Request) bool {
		select {
		case <-back:
		case <-r.Context().Done():
		}
		return false
	})
	gd.Checks.Update(func(s *local.RegistryState) { // as the regular checks find after some time
		s.Err, s.Since = context.DeadlineExceeded, time.Now().Add(-time.Hour)
	})
	layers := []any{foreignLayer([]byte("nobody has it"))}
	for i, size := range []int{12 << 20, 1 << 20} {
		content := registrytest.Bytes(uint64(i+1), size)
		hq.putBlob("app/large", content)
		layers = append(layers, map[string]any{"mediaType": "text/plain", "digest": registry.DigestOf(content), "size": size})
	}
	notes := map[string]string{"notes": strings.Repeat("x", 3<<19)}
	digest := hq.putArtifact("app/large", "1", map[string]any{"annotations": notes, "layers": layers}).GetDigest()
	sz.waitServes("app/large:1", digest)
	if err := sz.checkComplete("app/large", digest); err != nil {
		t.Error(err)
	}
	answers()
	gd.waitServes("app/large:1", digest)
	if err := gd.checkComplete("app/large", digest); err != nil {
		t.Error(err)
	}
}
