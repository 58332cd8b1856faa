package agent

import (
	"errors"
	"fmt"
	"io"
	"regexp"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestSiteShowsOnlySelectedTags: a filter limits a site and not the one below it. Headquarters knows that.
func TestSiteShowsOnlySelectedTags(t *testing.T) { inWorld(t, testSiteShowsOnlySelectedTags) }

func testSiteShowsOnlySelectedTags(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "sz-a", group: "hq/gd/sz"},
		spec{name: "gd-a", group: "hq/gd", extra: "subscribe: {keep: 1, tags: {include: ['>=2 <3', latest]}}\n"})
	hq, gd := sites["hq-a"], sites["gd-a"]
	img := image(100, 1)
	for _, tag := range []string{"2.0.0", "2", "latest"} {
		hq.push("app/web:"+tag, img)
	}
	sites["sz-a"].waitServes("app/web:3.0", hq.push("app/web:3.0", image(100, 1)))
	for _, tag := range []string{"2.0.0", "2", "latest"} {
		gd.waitServes("app/web:"+tag, img.Manifest.Digest)
		hq.waitRefStatus("app/web:"+tag, "gd-a", inState("delivered"))
	}
	hq.waitRefStatus("app/web:3.0", "gd-a", inState("unsubscribed", "subscribe.tags of hq/gd"))
	hq.waitSiteState("gd-a", "synced")
	must(t, gd.checkGone("app/web:3.0"))
	why, err := hq.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/web:3.0", Site: "gd-a"})
	must(t, errors.Join(err, checkContains(why.String(), "subscribe.tags of hq/gd does not select the tag 3.0")))
}

// TestSignatureStaysUntilItsImageGoes: the signature of a child follows its index. It leaves when the tag has moved.
func TestSignatureStaysUntilItsImageGoes(t *testing.T) {
	inWorld(t, testSignatureStaysUntilItsImageGoes)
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
	gd.waitServes(signature, signed)
	hq.waitRefStatus("app/web:latest", "gd-a", inState("delivered"))

	next := hq.push("app/web:latest", image(mib, 1))
	time.Sleep(20 * time.Second)
	if d, err := gd.registry.Resolve(t.Context(), "app/web", "latest"); d.GetDigest() != index.Digest || gd.checkGone(signature) == nil {
		t.Fatalf("while the next image arrives, the tag shows %v (%v), and its signature must be there", d, err)
	}
	gd.waitServes("app/web:latest", next)
	time.Sleep(time.Second)
	must(t, gd.checkGone(signature))
}

// TestCityHoldsOnlyWhatItKeeps: records leave when every member has removed their tags, and return when they are needed.
func TestCityHoldsOnlyWhatItKeeps(t *testing.T) { inWorld(t, testCityHoldsOnlyWhatItKeeps) }

func testCityHoldsOnlyWhatItKeeps(t *testing.T) {
	const keep = "subscribe: {keep: 2}\n"
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "a", group: "hq/sz", extra: keep},
		spec{name: "b", group: "hq/sz", extra: keep}, spec{name: "w", group: "hq/sz", extra: keep + witness})
	hq, a, b := sites["hq-a"], sites["a"], sites["b"]
	digests := map[string]string{}
	push := func(tags ...string) {
		for _, tag := range tags {
			digests[tag] = hq.push("app/web:"+tag, image(100, 1))
			a.waitServes("app/web:"+tag, digests[tag])
		}
	}
	push("1", "2", "3", "4")
	a.waitRecordCount(2)
	b.waitServes("app/web:3", digests["3"])
	for s, partial := range map[*site]int{hq: 0, a: 1, b: 1} {
		images, err := s.admin.Images(t.Context(), &adminv1.ImagesRequest{Repository: "none"})
		must(t, err)
		if _, err := images.Recv(); !errors.Is(err, io.EOF) || len(images.Trailer().Get("fanout-partial-catalog")) != partial {
			t.Errorf("the list of %s ends with %v, %v", s.name, err, images.Trailer())
		}
	}
	_, err := a.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: "app/web:1", Site: "a"})
	must(t, checkContains(fmt.Sprint(err), "subscribe.keep limits it to the newest 2 images", "ask an agent of hq"))
	stream, err := hq.admin.Verify(t.Context(), &adminv1.VerifyRequest{Site: "a"})
	for m := (&adminv1.VerifyResponse{}); err == nil; m, err = stream.Recv() {
		if d := m.GetDifference(); d != nil {
			t.Errorf("verify finds %v", d)
		}
	}
	if !errors.Is(err, io.EOF) {
		t.Fatal(err)
	}

	hq.unpublish("app/web:4")
	b.waitServes("app/web:2", digests["2"])
	b.kill()
	push("5", "6")
	time.Sleep(3 * time.Minute)
	b.start()
	eventually(t, "the member that was away removes the older tags", func() error {
		return errors.Join(b.checkGone("app/web:2"), b.checkGone("app/web:3"))
	})

	for _, keep := range []string{"keep: 5", "keep: 1"} {
		for _, s := range []*site{a, b, sites["w"]} {
			s.kill()
			s.settings = regexp.MustCompile(`keep: \d`).ReplaceAllString(s.settings, keep)
			s.start()
		}
		if keep == "keep: 5" {
			a.waitServes("app/web:1", digests["1"])
		}
	}
	a.waitRecordCount(1)
	must(t, errors.Join(a.checkGone("app/web:1"), b.checkGone("app/web:5")))
	hq.waitSiteState("b", "synced")
}

// TestKeepAfterSubscribingAgain: tags from before a repository left the subscription count for keep when it returns.
func TestKeepAfterSubscribingAgain(t *testing.T) { inWorld(t, testKeepAfterSubscribingAgain) }

func testKeepAfterSubscribingAgain(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"},
		spec{name: "a", group: "hq/sz", extra: "subscribe: {keep: 1, repositories: [base/*, app/*]}\n"})
	hq, a := sites["hq-a"], sites["a"]
	subscribe := func(to string) {
		a.kill()
		a.settings = regexp.MustCompile(`\[base/.*\]`).ReplaceAllString(a.settings, to)
		a.start()
	}
	a.waitServes("base/os:1", hq.push("base/os:1", image(100, 1)))
	a.waitServes("app/web:1", hq.push("app/web:1", image(100, 1)))
	subscribe("[base/*]")
	a.waitRecordCount(1)
	hq.push("app/web:2", image(100, 1))
	newest := hq.push("app/web:3", image(100, 1))
	time.Sleep(time.Minute)
	subscribe("[base/*, app/*]")
	a.waitServes("app/web:3", newest)
	eventually(t, "the old tag is removed", func() error { return a.checkGone("app/web:1") })
}

// A province shows only the newest tags of each repository. It removes older ones that it delivered, and delivers them
// again when the newer ones are deleted. Tags that were pushed there are left alone. A city below gets all tags.
func TestKeepTheNewest(t *testing.T) { inWorld(t, testKeepTheNewest) }

func testKeepTheNewest(t *testing.T) {
	const often = "sweep: {interval: 2s}\n"
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "sz-a", group: "hq/gd/sz", extra: often},
		spec{name: "gd-a", group: "hq/gd", extra: often + "subscribe: {keep: 3}\ndrift: {changed: report}\n"})
	hq, gd, sz, digests := all["hq-a"], all["gd-a"], all["sz-a"], map[string]string{}
	tag := func(n int) string { return fmt.Sprint("app/web:v", n) }
	cosign := func(n int) string { return "app/web:" + catalog.SignatureTags(digests[tag(n)])[0] }
	shown := func(s *site, refs ...string) {
		t.Helper()
		for _, ref := range refs {
			s.waitServes(ref, digests[ref])
		}
	}
	publish := func(ref string) {
		digests[ref] = hq.push(ref, image(1<<10, 1))
		shown(gd, ref)
	}
	for n := 1; n <= 3; n++ {
		publish(tag(n))
		publish(cosign(n))
	}
	local, drifted := gd.push("app/web:local", image(1<<10, 1)), gd.push(tag(2), image(1<<10, 1))
	gd.waitEvents("Drift")
	for n := 4; n <= 6; n++ {
		publish(tag(n))
	}
	gd.waitGone(tag(1), tag(3), cosign(1), cosign(3))
	shown(gd, tag(4), tag(5), tag(6))
	gd.waitServes(tag(2), drifted)
	if held := gd.holdFiles(); len(held) > 0 {
		t.Errorf("what is not kept is held: %v", held)
	}
	for _, asked := range []*site{hq, gd} {
		asked.waitRefStatus(tag(1), "gd-a", inState("unsubscribed"))
		asked.waitRefStatus(tag(6), "gd-a", inState("delivered"))
		asked.waitRefStatus(tag(1), "sz-a", inState("delivered"))
	}

	hq.unpublish(tag(6))
	gd.waitGone(tag(6))
	shown(gd, tag(3), cosign(3))

	gd.restartWith("keep: 3", "keep: 1")
	gd.waitGone(tag(3), tag(4), cosign(3))
	shown(gd, tag(5))
	gd.restartWith("keep: 1", "keep: 0")
	shown(gd, tag(1), cosign(1), tag(3), tag(4), tag(5))
	gd.waitServes("app/web:local", local)
	sz.waitGone(tag(6))
	shown(sz, tag(1), tag(2), tag(3), tag(4), tag(5), cosign(1), cosign(2), cosign(3))
}

// The delivery of a tag stops when newer tags take its place.
func TestKeepEndsADelivery(t *testing.T) { inWorld(t, testKeepEndsADelivery) }

func testKeepEndsADelivery(t *testing.T) {
	const size = 8 * mib
	all := start(t, spec{name: "hq-a", group: "hq"},
		spec{name: "gd-a", group: "hq/gd", extra: "subscribe: {keep: 1}\nlimits: {download: 4Mbps}\n"})
	hq, gd := all["hq-a"], all["gd-a"]
	hq.push("app/web:v1", image(size, 1))
	until(t, "the first is being delivered", func() bool { return receivedBytes(gd) > mib })
	gd.waitServes("app/web:v2", hq.push("app/web:v2", image(1<<10, 1)))
	until(t, "nothing is left to do", func() bool {
		m := gd.groups()["hq/gd"].GetMembers()[0]
		return m.GetState() == "synced" && m.GetBytesLeft() == 0 && sumMetric("fanout_transfer_active_flights", gd) == 0
	})
	if n := receivedBytes(gd); n >= size {
		t.Errorf("%v bytes of %d have come", n, size)
	}
	must(t, gd.checkGone("app/web:v1"))
	hq.waitRefStatus("app/web:v1", "gd-a", inState("unsubscribed"))
}
