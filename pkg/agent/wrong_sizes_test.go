package agent

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestWrongSize_IsNotPublished: whether headquarters knows the layer or not, the reason names it with both sizes.
func TestWrongSize_IsNotPublished(t *testing.T) { inWorld(t, testWrongSizeIsNotPublished) }

func testWrongSizeIsNotPublished(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	known, fresh := bytes.Repeat([]byte("known "), 100), bytes.Repeat([]byte("fresh "), 200)
	good := hq.putArtifact("app/a", "good", nil, layerWithRightSize(known))
	eventually(t, "the good one is published", func() error {
		if _, rec := hq.desired.Record(refOf("app/a:good")); rec.GetTarget().GetDigest() != good.GetDigest() {
			return fmt.Errorf("the record is %v", rec)
		}
		return nil
	})
	for tag, x := range map[string]layer{"known": {known, 599}, "fresh": {fresh, 1201}, "hollow": {known, 0}} {
		bad := hq.putArtifact("app/a", tag, nil, x)
		_, err := hq.admin.PublishHere(t.Context(), refOf("app/a:"+tag), &adminv1.PublishRequest{}, "user/test")
		want := fmt.Sprintf("manifest %s names layer %s with %d bytes, but it has %d",
			bad.GetDigest(), registry.DigestOf(x.content), x.size, len(x.content))
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v, want %s", tag, err, want)
		}
		if trouble := hq.explainer.Explain(refOf("app/a:"+tag), err); trouble.GetCause() != "content-invalid" ||
			!strings.Contains(trouble.GetSummary(), want) {
			t.Errorf("%s: %v", tag, trouble)
		}
	}
}

// TestWrongSize_InTheCatalog: an image with a wrong size that an earlier version published holds up no other image
// with the same layer, and its reason names the manifest. Where the layer is, the image is shown as before.
func TestWrongSize_InTheCatalog(t *testing.T) { inWorld(t, testWrongSizeInTheCatalog) }

func testWrongSizeInTheCatalog(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd", "hq/gd/sz")
	hq := tree["hq"]
	base := bytes.Repeat([]byte("base "), 400_000)
	bad := hq.putArtifact("app/bad", "", nil, layer{base, len(base) - 1})
	hq.publishUnchecked("app/bad:1", bad)
	for _, site := range tree {
		if site == hq {
			site.waitServes("app/bad:1", bad.GetDigest())
			continue
		}
		site.waitRefState("app/bad:1", "failed", fmt.Sprintf("names layer %s with %d bytes, but it has %d",
			registry.DigestOf(base), len(base)-1, len(base)))
	}
	began := time.Now()
	good := hq.putArtifact("app/good", "1", nil, layerWithRightSize(base))
	for _, site := range tree {
		site.waitServes("app/good:1", good.GetDigest())
	}
	t.Log("the good one took", time.Since(began))
}
