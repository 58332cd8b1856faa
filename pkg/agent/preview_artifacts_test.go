package agent

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func artifactWith(configType, file string) registrytest.Image {
	config, layer := []byte("{}"), []byte(file)
	content := fmt.Appendf(nil, `{"schemaVersion":2,"mediaType":%q,"config":{"mediaType":%q,"digest":%q,"size":2},`+
		`"layers":[{"mediaType":"application/yaml","digest":%q,"size":%d}]}`,
		registry.MediaTypeOCIManifest, configType, registry.DigestOf(config), registry.DigestOf(layer), len(layer))
	manifest := registry.Manifest{MediaType: registry.MediaTypeOCIManifest, Digest: registry.DigestOf(content), Content: content}
	return registrytest.Image{Manifest: manifest, Blobs: [][]byte{config, layer}}
}

func podWith(images ...string) registrytest.Image {
	return artifactWith("application/vnd.oci.empty.v1+json",
		"apiVersion: v1\nkind: Pod\nspec:\n  containers:\n  - image: "+strings.Join(images, "\n  - image: "))
}

// requirePromotionWarns requires one warning with a text, or none if the text is empty.
func requirePromotionWarns(hq *site, req *adminv1.StartRolloutRequest, want string) {
	hq.t.Helper()
	time.Sleep(10 * time.Second) // pushes are published
	resp, err := hq.admin.StartRollout(hq.t.Context(), req)
	must(hq.t, err)
	if got := resp.GetWarnings(); len(got) != min(len(want), 1) || !strings.Contains(fmt.Sprint(got), want) {
		hq.t.Errorf("%v: got %q, want %q", req.GetRefs(), got, want)
	}
}

func TestPreview_Artifacts(t *testing.T) { inWorld(t, testPreviewArtifacts) }

func testPreviewArtifacts(t *testing.T) {
	city := spec{name: "sz", group: "hq/sz", extra: "subscribe: {repositories: [prod/**, base/**]}\n"}
	hq := start(t, spec{name: "hq", group: "hq"}, city)["hq"]
	old := hq.push(liveRef, image(1<<10, 1))
	hq.waitDeliveredEverywhere(liveRef, old)
	hq.setStagedPolicy()
	platform := image(1<<10, 1)
	hq.pushByDigest("prod/web", platform)
	web, api := hq.pushIndex("prod/web", "2", platform.Manifest), hq.push("prod/api:2", image(1<<10, 1))
	hq.push("base/proxy:1", image(1<<10, 1))
	hq.push("lab/tool:1", image(1<<10, 1))

	const host = "registry.example.com/"
	req := &adminv1.StartRolloutRequest{As: "live", DryRun: true}
	for i, c := range []struct{ image, want string }{
		{host + "prod/web:live", ""},
		{host + "prod/web:any@" + platform.Manifest.Digest, ""},
		{host + "base/proxy:1", ""},
		{"docker.io/base/proxy:7", ""},
		{"vendor.example.net/db/server:1", ""},
		{host + "prod/web:2", "prod/web:2, which hq/sz will not have; name the released image"},
		{host + "prod/web@" + old, "which hq, hq/sz will not have"},
		{host + "lab/tool:1", "extend the subscription of hq/sz"},
		{host + "prod/typo", "prod/typo:latest, which hq, hq/sz will not have; correct the manifests"},
		{"[", "not fully checked for missing images"},
		{"10.0.0.1:5000/prod/api@" + api, "which hq/sz will not have; add prod/api:2 to the release"},
	} {
		req.Refs = []string{"prod/web:2", fmt.Sprint("prod/manifests:", i)}
		hq.push(req.Refs[1], podWith(host+"prod/web@"+web, c.image))
		requirePromotionWarns(hq, req, c.want)
	}
	req.DryRun = false
	requirePromotionWarns(hq, req, "add prod/api:2")

	// Manifests are also found in an index.
	part := podWith(host + "base/proxy:9")
	hq.pushByDigest("prod/bundle", part)
	hq.pushIndex("prod/bundle", "1", part.Manifest)
	req = &adminv1.StartRolloutRequest{Refs: []string{"prod/bundle:1"}, As: "live", DryRun: true}
	requirePromotionWarns(hq, req, "name base/proxy:9")

	hq.push("prod/chart:1.2.0", artifactWith("application/vnd.cncf.helm.config.v1+json", "chart"))
	req = &adminv1.StartRolloutRequest{Refs: []string{"prod/chart:1.2.0"}, DryRun: true}
	requirePromotionWarns(hq, req, "")
	req.As = "live"
	requirePromotionWarns(hq, req, "no version; promote it under its version: fanoutctl promote prod/chart:1.2.0")
}

func TestPreview_ArtifactsAtAWitness(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"},
			spec{name: "hq-v", group: "hq", extra: witness}, spec{name: "hq-w", group: "hq", extra: witness})
		hq := sites["hq-a"]
		digest := hq.push("prod/manifests:2", podWith("prod/web:2"))
		hq.waitDeliveredEverywhere("prod/manifests:2", digest)
		hq.stop()
		req := &adminv1.StartRolloutRequest{Refs: []string{"prod/manifests:2@" + digest}, As: "live", DryRun: true}
		requirePromotionWarns(sites["hq-w"], req, "is a witness, and has no registry to read them from")
	})
}
