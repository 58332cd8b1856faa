package agent

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/store"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// A whole province is down. Its city attaches to headquarters, gets what is pushed, and returns to the province when that is
// back. The city's records are not sent again, and no content is transferred twice, whatever its route.
func TestFallbackParents(t *testing.T) { inWorld(t, testFallbackParents) }

func testFallbackParents(t *testing.T) {
	const size = 256 << 10
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "gd-b", group: "hq/gd"},
		spec{name: "sz-a", group: "hq/gd/sz", extra: "subscribe: {repositories: [\"app/**\"]}\n"})
	hq, a, b, city := all["hq-a"], all["gd-a"], all["gd-b"], all["sz-a"]
	city.fallBackTo(hq)
	pushed := map[string]string{}
	publish := func(n uint64) {
		ref := fmt.Sprint("app/web:", n)
		pushed[ref] = hq.push(ref, registrytest.NewImage(n, registrytest.Bytes(0, size), registrytest.Bytes(n, size)))
		city.waitServes(ref, pushed[ref])
	}
	publish(1)
	hq.waitDeliveredEverywhere("app/web:1", pushed["app/web:1"])

	a.kill()
	b.kill()
	carried := startLinkMeter(t, hq.linkTo(city))
	city.waitAttachedTo("hq")
	publish(2)
	publish(3)
	carried(2*size, 0) // the layer that they share with the first image is there already

	a.start()
	b.start()
	city.waitAttachedTo("hq/gd")
	for ref, digest := range pushed {
		a.waitServes(ref, digest)
		b.waitServes(ref, digest)
		hq.waitDeliveredEverywhere(ref, digest)
	}
	carried = startLinkMeter(t, hq.world.Link("hq/gd", "hq/gd/sz"))
	publish(4)
	carried(size, 0)
	if n := sumMetric("fanout_tree_resyncs_sent_total", hq, a, b); n != 0 {
		t.Errorf("%v resyncs were sent", n)
	}
}

// A district whose city is down attaches to the province, which has some repositories that the district doesn't want, and
// lacks others. The district gets exactly what it asks for. It keeps its tags all the time, also when it returns to the
// city, which doesn't know what was requested meanwhile.
func TestFallbackParentWithAnotherScope(t *testing.T) { inWorld(t, testFallbackScope) }

func testFallbackScope(t *testing.T) {
	const size, onlyWeb = 256 << 10, "subscribe: {repositories: [app/web]}\n"
	all := start(t, spec{name: "hq-a", group: "hq"},
		spec{name: "gd-a", group: "hq/gd", extra: "subscribe: {repositories: [\"app/**\"]}\n"},
		spec{name: "sz-a", group: "hq/gd/sz", extra: onlyWeb}, spec{name: "ft-a", group: "hq/gd/sz/ft", extra: onlyWeb, fake: true})
	hq, province, city, district := all["hq-a"], all["gd-a"], all["sz-a"], all["ft-a"]
	district.fallBackTo(province)
	district.faulty.OnMove(func(ref, digest string) {
		if digest == "" && (ref == "app/web:1" || ref == "db/x:1") {
			t.Errorf("the district has removed %s", ref)
		}
	})
	publish := func(ref string, at ...*site) string {
		digest := hq.push(ref, image(size, 1))
		for _, s := range at {
			s.waitServes(ref, digest)
		}
		return digest
	}
	web, _, db := publish("app/web:1", district, city, province), publish("app/api:1", province), publish("db/x:1")

	city.kill()
	fromHQ, fromProvince := startLinkMeter(t, hq.linkTo(province)), startLinkMeter(t, province.linkTo(district))
	resubscribe(`{repositories: [app/web, "db/**"]}`, district)
	district.waitAttachedTo("hq/gd")
	district.waitServes("db/x:1", db)
	province.waitServes("db/x:1", db)
	fromHQ(size, 0)
	fromProvince(size, 0)
	publish("app/api:2", province)
	publish("app/web:2", district, province)
	must(t, district.checkGone("app/api:1"))
	must(t, district.checkGone("app/api:2"))

	fromCity := startLinkMeter(t, city.linkTo(district))
	city.start()
	district.waitAttachedTo("hq/gd/sz")
	city.waitServes("db/x:1", db)
	publish("app/web:2", district, city)
	hq.waitDeliveredEverywhere("db/x:1", publish("db/x:1", district))
	hq.waitDeliveredEverywhere("app/web:1", web)
	fromCity(2*size, 0)
	if found := district.differences(&adminv1.VerifyRequest{Site: district.name}); found != nil {
		t.Error(found)
	}
}

// In a province of three, the root's registry fails, then the carrier's agent in the middle of a blob, and then its
// registry. Each time another member becomes the carrier, and only what was in flight crosses the link again.
func TestCarrierLost(t *testing.T) { inWorld(t, testCarrierLost) }

func testCarrierLost(t *testing.T) {
	const group, size, inFlight = "hq/gd", 6 * mib, 6 * store.PieceSize
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: group, own: true},
		spec{name: "gd-b", group: group, own: true}, spec{name: "gd-c", group: group, own: true})
	hq, province, link := all["hq-a"], []*site{all["gd-a"], all["gd-b"], all["gd-c"]}, all["hq-a"].world.Link("hq", group)
	link.Shape(8*world.Mbit, 5*time.Millisecond)
	arrives := func(ref, digest string, down *site, start func(*site)) {
		for _, s := range slices.DeleteFunc(slices.Clone(province), func(s *site) bool { return s == down }) {
			s.waitServes(ref, digest)
		}
		start(down)
		down.waitServes(ref, digest)
		hq.waitDeliveredEverywhere(ref, digest)
	}
	startRegistry := func(s *site) { s.startRegistry(true) }

	hq.waitDeliveredEverywhere("app/web:0", hq.push("app/web:0", image(1<<10, 1)))
	root := all[hq.carrierOf(group, "")]
	if !root.agent.Node.IsRoot() {
		t.Errorf("the carrier %s is not the root", root.name)
	}
	root.killRegistry()
	hq.carrierOf(group, root.name)
	carried := startLinkMeter(t, link)
	arrives("app/web:1", hq.push("app/web:1", image(mib/4, 1)), root, startRegistry)
	carried(mib/4, 0)

	for i, fault := range []struct{ kill, start func(*site) }{
		{func(s *site) { s.kill() }, (*site).start}, {func(s *site) { s.killRegistry() }, startRegistry},
	} {
		carrier, ref, carried := all[hq.carrierOf(group, "")], fmt.Sprint("app/big:", i), startLinkMeter(t, link)
		before, digest := link.Forward.Bytes(), hq.push(ref, image(size, 1))
		until(t, "half has crossed", func() bool { return link.Forward.Bytes() > before+size/2 })
		fault.kill(carrier)
		hq.carrierOf(group, carrier.name)
		arrives(ref, digest, carrier, fault.start)
		carried(size, inFlight)
	}
}

// A witness leads a province only while no registry there works. Then it transfers leadership. Meanwhile a member whose
// registry is down passes images on to the city.
func TestWitnessRootOfAProvince(t *testing.T) { inWorld(t, testWitnessRoot) }

func testWitnessRoot(t *testing.T) {
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", own: true},
		spec{name: "gd-b", group: "hq/gd", own: true}, spec{name: "gd-w", group: "hq/gd", extra: witness},
		spec{name: "sz-a", group: "hq/gd/sz"})
	hq, a, b, w := all["hq-a"], all["gd-a"], all["gd-b"], all["gd-w"]
	a.becomeRoot()
	hq.waitSiteState("gd-a", "synced")
	hq.waitSiteState("gd-w", "witness")
	if _, err := w.admin.Lead(t.Context(), &adminv1.LeadRequest{Site: w.name}); err == nil {
		t.Error("a witness may lead while registries work")
	}
	for _, s := range []*site{a, b} {
		s.killRegistry()
		hq.waitSiteState(s.name, "degraded", "registry: ")
	}
	w.becomeRoot()
	digest := hq.push("app/web:1", image(1<<10, 1))
	all["sz-a"].waitServes("app/web:1", digest)
	hq.carrierOf("hq/gd", w.name)
	b.startRegistry(true)
	until(t, "gd-b leads and carries", func() bool { return b.agent.Node.IsRoot() && hq.carrierOf("hq/gd", "") == b.name })
	b.waitServes("app/web:1", digest)
	a.startRegistry(true)
	a.waitServes("app/web:1", digest)
	must(t, checkContains(w.log.String(), "a witness transfers its leadership"))
}

// A group without any registry still passes content on to the groups below, and each link carries it once.
func TestGroupOfWitnesses(t *testing.T) { inWorld(t, testGroupOfWitnesses) }

func testGroupOfWitnesses(t *testing.T) {
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-w", group: "hq/gd", extra: witness},
		spec{name: "sz-a", group: "hq/gd/sz"}, spec{name: "gz-a", group: "hq/gd/gz"})
	carried := startLinkMeter(t, all["hq-a"].linkTo(all["gd-w"]))
	digest := all["hq-a"].push("app/web:1", image(mib, 2))
	all["sz-a"].waitServes("app/web:1", digest)
	all["gz-a"].waitServes("app/web:1", digest)
	carried(2*mib, 0)
}

// Whichever images and repositories share a blob, it crosses each link once. The city receives it while the province does.
func TestBlobsCrossEachLinkOnce(t *testing.T) { inWorld(t, testBlobsCrossEachLinkOnce) }

func testBlobsCrossEachLinkOnce(t *testing.T) {
	const size = 256 << 10
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"}, spec{name: "gd-b", group: "hq/gd"},
		spec{name: "sz-a", group: "hq/gd/sz"})
	hq, city := all["hq-a"], all["sz-a"]
	all["gd-a"].becomeRoot()
	hq.carrierOf("hq/gd", "gd-b")
	links := []*world.Link{hq.world.Link("hq", "hq/gd"), hq.world.Link("hq/gd", "hq/gd/sz"), all["gd-a"].linkTo(all["gd-b"])}
	links[0].Shape(8*world.Mbit, time.Millisecond)
	crosses := func(content int64, images map[string]registrytest.Image, meanwhile ...func()) {
		t.Helper()
		for _, l := range links {
			defer startLinkMeter(t, l)(content, 0)
		}
		for ref, img := range images {
			hq.push(ref, img)
		}
		for _, f := range meanwhile {
			f()
		}
		for ref, img := range images {
			hq.waitDeliveredEverywhere(ref, img.Manifest.Digest)
			for _, s := range all {
				s.waitServes(ref, img.Manifest.Digest)
			}
		}
	}
	type images = map[string]registrytest.Image
	shared := registrytest.Bytes(0, 12*size)
	with := func(config, layer uint64) registrytest.Image {
		return registrytest.NewImage(config, shared, registrytest.Bytes(layer, size))
	}
	crosses(14*size, images{"app/one:1": with(1, 1), "app/two:1": with(2, 2)}, func() {
		until(t, "the city has some of the large layer", func() bool { return links[1].Forward.Bytes() > 3*size })
		if n := links[0].Forward.Bytes(); n > 8*size {
			t.Errorf("the province has taken %d bytes by then", n)
		}
	})
	crosses(size, images{"app/one:2": with(3, 3)})
	crosses(0, images{"app/api:1": with(3, 3), "app/other:1": with(4, 3)})
	if city.hasSpooled(shared) || all["gd-a"].hasSpooled(shared) {
		t.Error("a site keeps a second copy beside its embedded registry")
	}
}
