package agent

import (
	"fmt"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// A script deletes an old image layer by layer. The current image shares one of them, and gets it back from below.
func TestCleanup_SharedLayerReturns(t *testing.T) { inWorld(t, testCleanupSharedLayerReturns) }

func testCleanupSharedLayerReturns(t *testing.T) {
	const repo = "app/web"
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"})
	hq, base := all["hq-a"], []byte("base")
	old := hq.push("app/web:1", registrytest.NewImage(1, base))
	current := hq.push("app/web:2", registrytest.NewImage(2, base))
	hq.waitDeliveredEverywhere("app/web:1", old)
	hq.waitDeliveredEverywhere("app/web:2", current)
	all["gd-a"].waitServes("app/web:2", current)

	must(t, hq.registry.DeleteBlob(t.Context(), repo, registry.DigestOf(base)))
	must(t, hq.registry.DeleteManifest(t.Context(), repo, old))
	time.Sleep(time.Minute)
	hq.waitServes("app/web:2", current)
	must(t, hq.checkGone("app/web:1"))
}

// A tool deletes a tag by pushing a placeholder to it, and deleting that. The sites keep their image.
func TestCleanup_Placeholder(t *testing.T) { inWorld(t, testCleanupPlaceholder) }

func testCleanupPlaceholder(t *testing.T) {
	all := start(t, spec{name: "hq-a", group: "hq", own: true}, spec{name: "gd-a", group: "hq/gd"})
	hq, gd := all["hq-a"], all["gd-a"]
	emptyLayer := fmt.Sprintf(`{"mediaType":"application/vnd.oci.image.layer.v1.tar","digest":%q,"size":2}`,
		registry.DigestOf([]byte("{}")))
	for i, layers := range []string{"", emptyLayer} {
		ref := fmt.Sprint("app/web:", i)
		digest := hq.push(ref, emptyImage(`{"team":"shop"}`, layers)) // only the labels make a placeholder
		gd.waitServes(ref, digest)

		placeholder := hq.push(ref, emptyImage(fmt.Sprintf(`{"delete-tag":"%d","delete-date":"today"}`, i), layers))
		time.Sleep(time.Minute)
		gd.waitServes(ref, digest)
		hq.waitSiteState("hq-a", "degraded", "placeholder")

		must(t, hq.registry.DeleteManifest(t.Context(), "app/web", placeholder))
		hq.waitRefStatus(ref, "hq-a", inState("expired"))
		hq.waitSiteState("hq-a", "synced")
		gd.waitServes(ref, digest)
	}
}

// emptyImage returns an image without content. Its labels and the descriptors of its layers are given in JSON.
func emptyImage(labels, layers string) registrytest.Image {
	config := fmt.Appendf(nil, `{"config":{"Labels":%s}}`, labels)
	content := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"layers":[%s],`+
		`"config":{"mediaType":"application/vnd.oci.image.config.v1+json","digest":%q,"size":%d}}`,
		registry.MediaTypeOCIManifest, layers, registry.DigestOf(config), len(config))
	return registrytest.Image{
		Manifest: registry.Manifest{MediaType: registry.MediaTypeOCIManifest, Digest: registry.DigestOf(content), Content: content},
		Blobs:    [][]byte{config, []byte("{}")},
	}
}
