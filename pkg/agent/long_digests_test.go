package agent

import (
	"fmt"
	"testing"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestLongDigests: layers and configs with a SHA-512 digest are delivered and verified, and so are
// signatures of an image that use one.
func TestLongDigests(t *testing.T) { inWorld(t, testLongDigests) }

func testLongDigests(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd", "hq/gd/sz")
	hq, sz := tree["hq"], tree["hq/gd/sz"]
	content, config := registrytest.Bytes(1, 700_000), []byte(`{"long":true}`)
	layer := hq.putSHA512("app/a", content)
	manifest := map[string]any{"config": hq.putSHA512("app/a", config), "layers": []any{layer}}
	image := hq.putRaw("app/a", "1", registry.MediaTypeOCIManifest, manifest)
	sz.waitServes("app/a:1", image)
	sz.waitRefState("app/a:1", "")
	var done *adminv1.VerifyDone
	err := sz.auditor.Verify(t.Context(), &adminv1.VerifyRequest{Deep: true}, "local", func(m *adminv1.VerifyResponse) error {
		if done = m.GetDone(); m.GetDifference() != nil {
			t.Error(m.GetDifference())
		}
		return nil
	})
	if err != nil || done.GetState() != "equal" || done.GetBytes() < int64(len(content)) {
		t.Errorf("%v, %v", done, err)
	}

	raw, err := hq.Registry.Manifest(t.Context(), "app/a", image)
	must(t, err)
	subject := map[string]any{"mediaType": raw.MediaType, "digest": digests.Of(raw.Content, "sha512:"), "size": len(raw.Content)}
	hq.putBlob("app/a", []byte("signature"))
	signature := hq.putRaw("app/a", "", registry.MediaTypeOCIManifest, map[string]any{
		"artifactType": "text/signature", "subject": subject, "layers": []any{},
		"config": map[string]any{"mediaType": "text/plain", "digest": registry.DigestOf([]byte("signature")), "size": len("signature")},
	})
	eventually(t, "the city lists the signature", func() error {
		list, err := sz.Registry.Referrers(t.Context(), "app/a", subject["digest"].(string))
		if err != nil || len(list) != 1 || list[0].GetDigest() != signature {
			return fmt.Errorf("%v, %v", list, err)
		}
		return nil
	})
	for _, site := range tree {
		site.waitRefState("app/a:1", "")
		if done, diffs := site.runVerify(); done.GetState() != "equal" {
			t.Errorf("%s: %v, %v", site.Config.Site, done, diffs)
		}
	}
}
