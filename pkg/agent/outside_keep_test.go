package agent_test

import (
	"errors"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// TestSiteShowsOnlySelectedTags: a filter limits a site and not the one below it. Headquarters knows that.
func TestSiteShowsOnlySelectedTags(t *testing.T) { outside(t, testSiteShowsOnlySelectedTags) }

func testSiteShowsOnlySelectedTags(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "sz-a", group: "hq/gd/sz"},
		spec{name: "gd-a", group: "hq/gd", extra: "subscribe: {keep: 1, tags: {include: ['>=2 <3', latest]}}\n"})
	hq, gd := sites["hq-a"], sites["gd-a"]
	img := image(100, 1)
	for _, tag := range []string{"2.0.0", "2", "latest"} {
		hq.push("app/web:"+tag, img)
	}
	sites["sz-a"].shows("app/web:3.0", hq.push("app/web:3.0", image(100, 1)))
	for _, tag := range []string{"2.0.0", "2", "latest"} {
		gd.shows("app/web:"+tag, img.Manifest.Digest)
		hq.where("app/web:"+tag, "gd-a", inState("delivered"))
	}
	hq.where("app/web:3.0", "gd-a", inState("unsubscribed", "subscribe.tags of hq/gd"))
	hq.treeSays("gd-a", "synced")
	must(t, gd.gone("app/web:3.0"))
	why, err := hq.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/web:3.0", Site: "gd-a"})
	must(t, errors.Join(err, says(why.String(), "subscribe.tags of hq/gd does not select the tag 3.0")))
}

// TestSignatureStaysUntilItsImageGoes: the signature of a child follows its index. It leaves when the tag has moved.
func TestSignatureStaysUntilItsImageGoes(t *testing.T) {
	outside(t, testSignatureStaysUntilItsImageGoes)
}

func testSignatureStaysUntilItsImageGoes(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"},
		spec{name: "gd-a", group: "hq/gd", extra: "subscribe: {tags: {exclude: ['*-arm']}}\nlimits: {download: 100kbps}\n"})
	hq, gd := sites["hq-a"], sites["gd-a"]
	child := image(100, 1)
	signature := "app/web:" + catalog.SignatureTags(hq.push("app/web:1-arm", child))[0]
	signed := hq.push(signature, image(100, 1))
	index := registrytest.NewIndex(child.Manifest)
	hq.push("app/web:latest", registrytest.Image{Manifest: index})
	gd.shows(signature, signed)
	hq.where("app/web:latest", "gd-a", inState("delivered"))

	next := hq.push("app/web:latest", image(mib, 1))
	time.Sleep(20 * time.Second)
	if d, err := gd.registry.Resolve(t.Context(), "app/web", "latest"); d.GetDigest() != index.Digest || gd.gone(signature) == nil {
		t.Fatalf("while the next image arrives, the tag shows %v (%v), and its signature must be there", d, err)
	}
	gd.shows("app/web:latest", next)
	time.Sleep(time.Second)
	must(t, gd.gone(signature))
}
