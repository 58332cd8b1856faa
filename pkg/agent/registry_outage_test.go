package agent

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestRegistryThatIsBackIsUsedAtOnce: when a registry works again, what failed is delivered at once, not at
// its next attempt.
func TestRegistryThatIsBackIsUsedAtOnce(t *testing.T) { inWorld(t, testRegistryThatIsBackIsUsedAtOnce) }

func testRegistryThatIsBackIsUsedAtOnce(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", own: true})
	hq, gd := sites["hq-a"], sites["gd-a"]
	gd.killRegistry()
	digest := hq.push("app/web:1", image(1<<10, 1))
	hq.waitSiteState("gd-a", "degraded", "registry: ", "connection refused")
	var next time.Time
	hq.waitRefStatus("app/web:1", "gd-a", func(w view.Site) error {
		if w.State != "failed" || w.Attempts < 6 || w.NextAttempt == nil || time.Until(*w.NextAttempt) <= 5*time.Second {
			return errors.New("its next attempt is near")
		}
		next = *w.NextAttempt
		return nil
	})
	gd.startRegistry(true)
	gd.waitServes("app/web:1", digest)
	if time.Now().After(next) {
		t.Errorf("delivered %s after its next attempt was due", time.Since(next))
	}
	hq.waitSiteState("gd-a", "synced")
}

// TestRegistryRestartSendsNoBlobAgain: a city wants a layer while the registry of its province restarts. The province does
// not fetch the layer from headquarters a second time, unless its registry stays down.
func TestRegistryRestartSendsNoBlobAgain(t *testing.T) {
	const ref, layerSize = "app/web:1", 1 << 20
	// cityAsksDuringOutage returns when the city begins to ask for a layer that its province has only in the registry.
	cityAsksDuringOutage := func(t *testing.T) (province, city *site, digest string) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", own: true},
			spec{name: "sz-a", group: "hq/gd/sz"})
		hq, province, city := sites["hq-a"], sites["gd-a"], sites["sz-a"]
		city.stop()
		digest = hq.push(ref, image(layerSize, 1))
		hq.waitRefStatus(ref, "gd-a", inState("delivered"))
		province.stop()
		must(t, os.RemoveAll(province.dir+"/data/store/spool"))
		stepByStep(province.start)
		province.killRegistry()
		city.start()
		return province, city, digest
	}

	t.Run("it is back soon", func(t *testing.T) {
		inWorld(t, func(t *testing.T) {
			province, city, digest := cityAsksDuringOutage(t)
			time.Sleep(20 * time.Second) // the restart
			province.startRegistry(true)
			city.waitServes(ref, digest)
			if n := receivedBytes(province); n > 0 {
				t.Errorf("the province has fetched %.0f bytes again", n)
			}
		})
	})
	t.Run("it stays down", func(t *testing.T) {
		inWorld(t, func(t *testing.T) {
			province, city, digest := cityAsksDuringOutage(t)
			began := time.Now()
			city.waitServes(ref, digest)
			if took := time.Since(began); took > time.Minute || receivedBytes(province) < layerSize {
				t.Errorf("the city has waited for %v, and the province has fetched %.0f bytes", took, receivedBytes(province))
			}
		})
	})
}

// TestPushBeforeARegistrysDeathIsFound: a registry acknowledged a push, but stopped before it reported it.
// The push is published when the registry is back.
func TestPushBeforeARegistrysDeathIsFound(t *testing.T) {
	inWorld(t, testPushBeforeARegistrysDeathIsFound)
}

func testPushBeforeARegistrysDeathIsFound(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq", own: true}, spec{name: "gd-a", group: "hq/gd"})
	hq, gd := sites["hq-a"], sites["gd-a"]
	hq.killRegistry()
	hq.startRegistry(false)
	digest := hq.push("app/web:1", image(1<<10, 1))
	hq.killRegistry()
	hq.waitSiteState("hq-a", "degraded", "registry: ")
	hq.startRegistry(true)
	gd.waitServes("app/web:1", digest)
}

// TestPushToASiteWithoutACatalogIsFound: an agent learns about a push before it has read its catalog. It
// publishes the push afterwards.
func TestPushToASiteWithoutACatalogIsFound(t *testing.T) {
	inWorld(t, testPushToASiteWithoutACatalogIsFound)
}

func testPushToASiteWithoutACatalogIsFound(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq", own: true}, spec{name: "hq-b", group: "hq"})
	a, b := sites["hq-a"], sites["hq-b"]
	a.kill()
	b.kill()
	a.start() // without hq-b there is no root, so nothing is known to be committed
	eventually(t, "hq-a serves", func() error { _, err := a.get("/healthz"); return err })
	digest := a.push("app/web:1", image(1<<10, 1))
	eventually(t, "hq-a notices it", func() error { return checkContains(a.log.String(), "app/web:1") })
	b.start()
	b.waitServes("app/web:1", digest)
}

// TestDeletedAtOneEndPushedAtTheOther: two masters can't reach each other, and deletions are propagated. If a
// tag was deleted at one of them and pushed at the other, the push wins. If it was not pushed, it is deleted
// at both.
func TestDeletedAtOneEndPushedAtTheOther(t *testing.T) {
	inWorld(t, testDeletedAtOneEndPushedAtTheOther)
}

func testDeletedAtOneEndPushedAtTheOther(t *testing.T) {
	const policy = "publish: {deletes: propagate}\n"
	sites := start(t,
		spec{name: "hq-a", group: "hq", own: true, extra: policy}, spec{name: "hq-b", group: "hq", own: true, extra: policy},
		spec{name: "hq-w", group: "hq", extra: witness + policy},
		spec{name: "gd-a", group: "hq/gd"},
	)
	a, b, province := sites["hq-a"], sites["hq-b"], sites["gd-a"]
	for _, ref := range []string{"app/web:gone-at-b", "app/web:pushed-at-b", "app/web:only-gone"} {
		a.waitDeliveredEverywhere(ref, a.push(ref, image(1<<14, 1)))
	}
	b.kill()
	b.deleteTag("app/web:gone-at-b")
	atA := a.push("app/web:gone-at-b", image(1<<14, 1))
	a.deleteTag("app/web:pushed-at-b")
	atB := b.push("app/web:pushed-at-b", image(1<<14, 1))
	a.deleteTag("app/web:only-gone")
	province.waitServes("app/web:gone-at-b", atA)
	for _, ref := range []string{"app/web:pushed-at-b", "app/web:only-gone"} {
		eventually(t, ref+" goes", func() error { return province.checkGone(ref) })
	}
	b.start()
	for _, s := range []*site{a, b, province} {
		s.waitServes("app/web:gone-at-b", atA)
		s.waitServes("app/web:pushed-at-b", atB)
		eventually(t, "the deleted tag is gone at "+s.name, func() error { return s.checkGone("app/web:only-gone") })
	}
	a.requireNoConflicts()
}

// TestReverseFetch: headquarters and a province lose their registries, and only a city still has what was
// published. The content comes back through the connections that the groups below keep open, although
// headquarters can't connect to them.
func TestReverseFetch(t *testing.T) { inWorld(t, testReverseFetch) }

func testReverseFetch(t *testing.T) {
	sites := start(t,
		spec{name: "hq-a", group: "hq", own: true},
		spec{name: "gd-a", group: "hq/gd"}, spec{name: "hn-a", group: "hq/hn", extra: "subscribe: {repositories: [\"none/**\"]}\n"},
		spec{name: "sz-a", group: "hq/gd/sz"},
	)
	hq, province, city := sites["hq-a"], sites["gd-a"], sites["sz-a"]
	digests := map[string]string{}
	for i := range 3 {
		ref := fmt.Sprintf("app/web-%d:1", i)
		digests[ref] = hq.push(ref, image(16<<10, 2))
	}
	for ref, digest := range digests {
		city.waitServes(ref, digest)
	}
	hq.kill()
	province.kill()
	hq.killRegistry()
	for _, dir := range []string{
		hq.dir + "/registry", hq.dir + "/data/store/spool", province.dir + "/data/registry", province.dir + "/data/store/spool",
	} {
		_, err := os.Stat(dir)
		must(t, errors.Join(err, os.RemoveAll(dir)))
	}
	hq.startRegistry(true)
	hq.start()
	province.start()
	for ref, digest := range digests {
		for _, s := range []*site{hq, province, city} {
			s.waitServes(ref, digest)
		}
	}
}

// TestOnlyAtADeadSite: an image was published with one copy, and then the site with that copy failed. This is
// reported, until the site is back.
func TestOnlyAtADeadSite(t *testing.T) { inWorld(t, testOnlyAtADeadSite) }

func testOnlyAtADeadSite(t *testing.T) {
	sites := start(t,
		spec{name: "hq-a", group: "hq"}, spec{name: "hq-b", group: "hq"}, spec{name: "hq-w", group: "hq", extra: witness},
	)
	a, b, w := sites["hq-a"], sites["hq-b"], sites["hq-w"]
	b.kill()
	const ref = "app/web:1"
	digest := a.push(ref, image(1<<16, 1))
	w.waitRefStatus(ref, "hq-a", inState("delivered"))
	a.kill()
	b.start()
	for at, words := range map[string]string{"hq-b": "only at hq-a, which does not answer", "hq-a": "only this site is known to have the content"} {
		w.waitRefStatus(ref, at, func(x view.Site) error { return checkContains(x.Reason, words) })
	}
	eventually(t, "why says so", func() error {
		why, err := w.admin.Why(t.Context(), &adminv1.WhyRequest{Ref: ref, Site: "hq-b"})
		return errors.Join(err, checkContains(why.GetAnswer(), "hq-a has it and does not answer"),
			checkContains(why.GetMend(), "start the agent of hq-a"))
	})
	a.start()
	a.waitDeliveredEverywhere(ref, digest)
	b.waitServes(ref, digest)
}
