package agent

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// imageCost is what one image costs a site.
type imageCost struct {
	blobRequests, otherRequests int // to its registry
	syncs                       int // of its raft log and its database
}

// TestCostOfSmallImage counts the work for an image with a known base, and with a new layer that resembles no other. Two
// provinces cost headquarters no more than one. A delta that is tried in vain would show as more requests for blobs.
// A new blob costs four requests: one asks for it, two upload it, and one reads its last byte.
func TestCostOfSmallImage(t *testing.T) {
	for _, mbit := range []int{20, 100} {
		t.Run(fmt.Sprint(mbit, " Mbit"), func(t *testing.T) {
			inWorld(t, func(t *testing.T) { testCostOfSmallImage(t, mbit) })
		})
	}
}

func testCostOfSmallImage(t *testing.T, mbit int) {
	want := map[string]imageCost{
		"hq": {blobRequests: 2, otherRequests: 4, syncs: 2},
		"gd": {blobRequests: 8, otherRequests: 4, syncs: 3},
		"zj": {blobRequests: 8, otherRequests: 4, syncs: 3},
	}
	syncs := map[string]*atomic.Int32{"hq": {}, "gd": {}, "zj": {}}
	countSyncs := func(cfg *config.Config, e *env.Env) {
		e.DiskFault = func(op string) error {
			if op == "raft.append" || strings.HasPrefix(op, "meta.") && strings.HasSuffix(op, ".put") {
				syncs[cfg.Site].Add(1)
			}
			return nil
		}
	}
	sites := start(t, spec{name: "hq", group: "hq", fake: true, harbor: true, webhooks: true, edit: countSyncs},
		spec{name: "gd", group: "hq/gd", fake: true, harbor: true, edit: countSyncs},
		spec{name: "zj", group: "hq/zj", fake: true, harbor: true, edit: countSyncs})
	hq := sites["hq"]
	hq.faulty.SetProject("shop", harbortest.Project{})
	for _, group := range []string{"hq/gd", "hq/zj"} {
		hq.world.Link("hq", group).Shape(int64(mbit)*1e6/8, 10*time.Millisecond)
	}
	// takeCost returns what a site has done for the repository since the last call.
	takeCost := func(name string) (cost imageCost) {
		for _, r := range sites[name].faulty.Requests() {
			switch {
			case r.UserAgent != registry.HarborUserAgent: // the test has sent it, not the agent
			case strings.HasPrefix(r.Path, "/v2/shop/web/blobs/"):
				cost.blobRequests++
			case strings.HasPrefix(r.Path, "/v2/shop/web/manifests/"), strings.HasPrefix(r.Path, "/v2/shop/web/referrers/"):
				cost.otherRequests++
			}
		}
		cost.syncs = int(syncs[name].Swap(0))
		return cost
	}

	// Periodic work falls into the time of some images, so the cheapest of them counts.
	least := map[string]imageCost{}
	base := registrytest.Bytes(1, 4*mib)
	for v := range uint64(8) {
		ref := fmt.Sprint("shop/web:", v)
		// The count starts before the push, since the webhook can reach the agent before the push returns.
		for name := range sites {
			takeCost(name)
		}
		digest := hq.push(ref, registrytest.NewImage(v, base, registrytest.Bytes(v+10, 200<<10)))
		time.Sleep(4 * time.Second)
		for name, s := range sites {
			cost := takeCost(name)
			if before, found := least[name]; found {
				cost = imageCost{min(cost.blobRequests, before.blobRequests), min(cost.otherRequests, before.otherRequests),
					min(cost.syncs, before.syncs)}
			}
			if v > 0 {
				least[name] = cost
			}
			s.waitServes(ref, digest)
		}
	}
	for name := range sites {
		if least[name] != want[name] {
			t.Errorf("an image costs %s %+v, want %+v", name, least[name], want[name])
		}
	}
	if made := sumMetric(deltasMade, hq) + sumMetric(`fanout_delta_made_total{result="unwanted"}`, hq); made > 0 {
		t.Errorf("headquarters began %v deltas between layers that have nothing in common", made)
	}
}

// Harbor also notifies of the agent's own put. A second such notification is from a client with the agent's account.
func TestNotificationOfOwnPut(t *testing.T) { inWorld(t, testNotificationOfOwnPut) }

func testNotificationOfOwnPut(t *testing.T) {
	h := startTwoHarbors(t, nil, "shop")
	time.Sleep(90 * time.Second) // the first sweep is over
	digest := h.hq.push("shop/web:1", image(1<<10, 1))
	time.Sleep(4 * time.Second)
	h.gd.waitServes("shop/web:1", digest)
	readsAfterNotification := func() (reads int) {
		h.gd.faulty.Requests()
		h.gd.agent.handleEvent(t.Context(), registry.Event{
			Action: registry.ActionPush, Repository: "shop/web", Tag: "1", Digest: digest, Actor: h.gd.faulty.Username(),
		})
		time.Sleep(time.Second)
		for _, r := range h.gd.faulty.Requests() {
			if r.Path == "/v2/shop/web/manifests/1" {
				reads++
			}
		}
		return reads
	}
	if n := readsAfterNotification(); n != 0 {
		t.Errorf("the notification of the delivery has cost %d requests", n)
	}
	if readsAfterNotification() == 0 {
		t.Error("the tag was not read after a later push")
	}
}

// Under a login rule, a site asks once for each small image whether its project is public.
func TestRequestsUnderLoginRule(t *testing.T) { inWorld(t, testRequestsUnderLoginRule) }

func testRequestsUnderLoginRule(t *testing.T) {
	h := startTwoHarbors(t, nil)
	h.setPublic(h.hq, "shop", false)
	h.require("{private: login}")
	h.grant()
	var lists []int // periodic work falls into the time of some images, so the cheapest of them counts
	for v := range 6 {
		ref := fmt.Sprint("shop/web:", v)
		h.gd.faulty.Requests()
		digest := h.hq.push(ref, image(1<<10, 1))
		time.Sleep(10 * time.Second)
		lists = append(lists, 0)
		for _, r := range h.gd.faulty.Requests() {
			if r.Path == "/api/v2.0/projects" {
				lists[v]++
			}
		}
		h.gd.waitServes(ref, digest)
	}
	if slices.Min(lists) != 1 {
		t.Errorf("the images took %v lists of projects, want 1", lists)
	}
}

// A site finds the blobs that came into its registry without it, even small ones.
func TestSmallBlobsThatTheRegistryHas(t *testing.T) { inWorld(t, testSmallBlobsThatTheRegistryHas) }

func testSmallBlobsThatTheRegistryHas(t *testing.T) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", fake: true})
	hq, gd := sites["hq"], sites["gd"]
	uploadsFor := func(ref string, img registrytest.Image) (uploads int) {
		gd.faulty.Requests()
		gd.waitServes(ref, hq.push(ref, img))
		for _, r := range gd.faulty.Requests() {
			if r.Method == "POST" && strings.HasPrefix(r.Path, "/v2/shop/web/blobs/uploads") {
				uploads++
			}
		}
		return uploads
	}
	small := registrytest.Bytes(1, 50<<10)
	gd.push("shop/web:earlier", registrytest.NewImage(1, small))
	if n := uploadsFor("shop/web:1", registrytest.NewImage(2, small, registrytest.Bytes(2, 90<<10))); n != 2 {
		t.Errorf("the first image has a new layer and a new config, and took %d uploads", n)
	}

	update := registrytest.NewImage(3, small, registrytest.Bytes(3, 60<<10), registrytest.Bytes(4, 70<<10))
	gd.push("shop/web:by-hand", update)
	if n := uploadsFor("shop/web:2", update); n != 0 {
		t.Errorf("an update that the registry has took %d uploads", n)
	}

	tiny := registrytest.Bytes(5, 1<<10)
	gd.push("shop/web:other", registrytest.NewImage(4, tiny))
	if n := uploadsFor("shop/web:3", registrytest.NewImage(5, small, tiny, registrytest.Bytes(6, 80<<10))); n != 2 {
		t.Errorf("an update whose smallest layer the registry has took %d uploads, want 2", n)
	}
}
