package agent

import (
	"maps"
	"net/http"
	"path"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// Unpublished content stays as long as the deletion can be undone, and leaves the disk when its hold has ended. After
// that, it can be published again like any other content.
func TestEmbeddedRegistryCollects(t *testing.T) { inWorld(t, testEmbeddedRegistryCollects) }

func testEmbeddedRegistryCollects(t *testing.T) {
	const ref, size = "app/web:1", 64 << 10
	hq := start(t, spec{name: "hq-a", group: "hq", extra: "sweep: {interval: 10s}\nholds: {duration: 1m}\n", keys: collectConstantly})["hq-a"]
	img, other := image(size, 2), image(size, 1)
	hq.waitDeliveredEverywhere(ref, hq.push(ref, img))
	hq.waitDeliveredEverywhere("app/web:2", hq.push("app/web:2", other))
	hq.unpublish(ref)
	hq.waitGone(ref)
	hq.waitCollected()
	_, err := hq.admin.Undo(t.Context(), &adminv1.UndoRequest{Ref: ref})
	must(t, err)
	hq.waitServes(ref, img.Manifest.Digest)

	hq.unpublish(ref)
	if hq.waitGone(ref); len(hq.holdFiles()) != 1 {
		t.Errorf("holds: %v", hq.holdFiles())
	}
	until(t, "the hold has ended", func() bool { return len(hq.holdFiles()) == 0 })
	hq.waitCollected()
	until(t, "the disk shrinks", func() bool {
		return !hq.storesImage(img) && sumMetric("fanout_registry_collected_bytes_total", hq) >= 2*size
	})
	hq.waitEvents("Collected")
	hq.waitServes("app/web:2", other.Manifest.Digest)
	hq.waitDeliveredEverywhere("app/web:3", hq.push("app/web:3", img))
	hq.waitServes("app/web:3", img.Manifest.Digest)
}

// Content of a running delivery is not collected, although no tag refers to it for longer than the grace period.
func TestCollectionSparesADelivery(t *testing.T) { inWorld(t, testCollectionSparesADelivery) }

func testCollectionSparesADelivery(t *testing.T) {
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", keys: collectConstantly})
	hq, gd := all["hq-a"], all["gd-a"]
	hq.linkTo(gd).Shape(world.Mbit, time.Millisecond)
	img, carried := registrytest.NewImage(1, registrytest.Bytes(1, 2*mib), registrytest.Bytes(2, 1<<10)), startLinkMeter(t, hq.linkTo(gd))
	digest := hq.push("app/web:1", img)
	until(t, "the small layer is there", func() bool { return gd.storesImage(img) })
	if gd.waitCollected(); !gd.storesImage(img) {
		t.Error("it was collected")
	}
	must(t, gd.checkGone("app/web:1"))
	gd.waitServes("app/web:1", digest)
	carried(2*mib, 0)
}

// Staged content is delivered to every site and shown at none, and survives collections there. A promotion and a rollback
// transfer only manifests and control messages, however large the image is.
func TestStaged_OnlyTagsMove(t *testing.T) { inWorld(t, testStagedOnlyTagsMove) }

func testStagedOnlyTagsMove(t *testing.T) {
	const ref, fresh = "prod/web:stable", "prod/web:2.0"
	var puts atomic.Int64 // of the two tags, below headquarters
	count := func(_ *config.Config, e *env.Env) {
		e.WrapRegistry = func(next http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if tag := path.Base(r.URL.Path); r.Method == http.MethodPut && (tag == refOf(ref).Tag || tag == refOf(fresh).Tag) {
					puts.Add(1)
				}
				next.ServeHTTP(w, r)
			})
		}
	}
	all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd", keys: collectConstantly, edit: count},
		spec{name: "sz-a", group: "hq/gd/sz", keys: collectConstantly, edit: count})
	hq, gd, sz, img := all["hq-a"], all["gd-a"], all["sz-a"], image(2*chatter, 2)
	was := hq.push(ref, image(2*chatter, 1))
	hq.waitDeliveredEverywhere(ref, was)
	hq.setStagedPolicy()
	is := hq.push(ref, img)
	hq.push(fresh, img)
	for _, s := range []*site{gd, sz} {
		hq.waitRefStatus(ref, s.name, inState("held"))
		hq.waitRefStatus(fresh, s.name, inState("held"))
		if s.waitCollected(); !s.storesImage(img) || len(s.holdFiles()) == 0 || s.digestOf(ref) != was {
			t.Errorf("%s shows %s, and has the holds %v", s.name, s.digestOf(ref), s.holdFiles())
		}
	}
	moves := func(to string, do func()) {
		t.Helper()
		ways, before := []*world.Way{hq.linkTo(gd).Forward, hq.linkTo(gd).Back, gd.linkTo(sz).Forward, gd.linkTo(sz).Back}, []int64{}
		for _, w := range ways {
			before = append(before, w.Bytes())
		}
		do()
		for _, s := range []*site{gd, sz} {
			s.waitServes(ref, to)
			must(t, s.checkGone(fresh))
			s.waitCollected()
		}
		for i, w := range ways {
			if n := w.Bytes() - before[i]; n == 0 || n > chatter {
				t.Errorf("way %d has carried %d bytes", i, n)
			}
		}
	}
	var first, second startedRollout
	moves(is, func() {
		first = hq.promote(ref, "", "{name: city, groups: [hq/gd/sz]}", `{name: rest, groups: ["**"], soak: 1s}`)
		first.waitPhase("succeeded", 2)
	})
	moves(was, func() { first.steer("rollback"); first.waitPhase("rolled-back", 2) })
	moves(is, func() {
		second = hq.promote(ref+"@"+is, "", `{name: all, groups: ["**"]}`)
		second.waitPhase("succeeded", 1)
	})
	if n := sumMetric(`fanout_delivery_saved_bytes_total{how="present"}`, gd, sz); n > chatter {
		t.Errorf("%v bytes count as saved, but none was there before its transfer", n)
	}

	// A later push changes no receipt.
	receipt := second.receipt("delivered", is, "hq-a", "gd-a", "sz-a")
	hq.push(ref, image(1<<10, 1))
	hq.waitRefStatus(ref, "sz-a", inState("held"))
	if again := second.receipt("delivered", is, "hq-a", "gd-a", "sz-a"); !maps.EqualFunc(receipt, again, time.Time.Equal) {
		t.Errorf("the receipt was %v, and is %v", receipt, again)
	}
	first.receipt(catalog.GroupRolledBack, was, "gd-a", "sz-a")
	if n := puts.Load(); n != 2*4 {
		t.Errorf("two sites have put %d tags for one push and three moves", n)
	}
}

// A registry for some platforms accepts an index without its parts, so the agent must notice itself that they are gone.
func TestCollectedIndexReturnsWithItsParts(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		const ref = "app/web:latest"
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", fake: true})
		hq, gd := sites["hq"], sites["gd"]
		gd.faulty.Turn(func(k *harbortest.Knobs) { k.AcceptIncomplete = true })
		part := image(100, 1)
		hq.pushByDigest("app/web", part)
		index := hq.pushIndex("app/web", "latest", part.Manifest)
		gd.waitServes(ref, index)
		pushAndWait(hq, ref, gd)
		gd.faulty.CollectGarbage()

		hq.pushIndex("app/web", "latest", part.Manifest)
		gd.waitServes(ref, index)
		gd.requireIntact("app/web", index)
	})
}
