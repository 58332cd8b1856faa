package agent

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
)

// A new image has a layer of which the registry has a cut file. The embedded registry gets the layer again.
func TestDamage_NewImage(t *testing.T) {
	for name, ref := range map[string]string{"found": "app/web:2", "uploaded": "app/api:1"} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"})
				hq, gd, base := sites["hq"], sites["gd"], registrytest.Bytes(1, 5000)
				hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", registrytest.NewImage(1, base)))
				gd.powerCut(100, blobFile(registry.DigestOf(base)))
				gd.waitServes(ref, hq.push(ref, registrytest.NewImage(2, base)))
			})
		})
	}
}

// Another registry keeps its damaged file, so the image waits for a person. The city below gets it all the same.
func TestDamage_ForeignRegistry(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "sz", group: "hq/gd/sz"},
			spec{name: "gd", group: "hq/gd", own: true})
		hq, gd, sz, base := sites["hq"], sites["gd"], sites["sz"], registrytest.Bytes(1, 64<<10)
		sz.kill()
		gd.waitServes("app/web:1", hq.push("app/web:1", registrytest.NewImage(1, base)))
		file := blobFile(registry.DigestOf(base))
		gd.powerCut(0, file)
		digest := hq.push("app/web:2", registrytest.NewImage(2, base))
		hq.waitRefStatus("app/web:2", "gd", func(w view.Site) error { return checkContains(w.Reason, "damaged") })
		hq.requireWhy("app/web:2", "gd", "remove", file)
		must(t, gd.checkGone("app/web:2"))
		sz.start()
		sz.waitServes("app/web:2", digest)
		must(t, os.Remove(gd.storagePath(file)))
		gd.waitServes("app/web:2", digest)
	})
}

// imagesToDamage delivers an image for each kind of file in a registry, and one for all kinds. It returns their digests
// by ref, and those files.
func imagesToDamage(hq *site) (map[string]string, []string) {
	var all []string
	digests := map[string]string{}
	for _, kind := range []string{"blob", "manifest", "tag", "layer", "revision", "all"} {
		repo, img := "app/"+kind, image(1000, 1)
		digests[repo+":1"] = hq.push(repo+":1", img)
		hq.waitDeliveredEverywhere(repo+":1", img.Manifest.Digest)
		layer, dir := registry.DigestOf(img.Blobs[len(img.Blobs)-1]), "repositories/"+repo
		for name, file := range map[string]string{
			"blob": blobFile(layer), "manifest": blobFile(img.Manifest.Digest), "tag": dir + "/_manifests/tags/1/current/link",
			"layer":    dir + "/_layers/" + strings.Replace(layer, ":", "/", 1) + "/link",
			"revision": dir + "/_manifests/revisions/" + strings.Replace(img.Manifest.Digest, ":", "/", 1) + "/link",
		} {
			if kind == name || kind == "all" {
				all = append(all, file)
			}
		}
	}
	return digests, all
}

// After a power cut, the agent repairs its registry without a command and long before the scrub. It also does so if it is
// restarted at once. Later starts check nothing.
func TestDamage_PowerCut(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"})
		hq, gd := sites["hq"], sites["gd"]
		digests, files := imagesToDamage(hq)
		gd.powerCut(0, files...)
		gd.stop()
		gd.start()
		time.Sleep(2 * time.Minute)
		for _, file := range files { // a pull would itself show the damage to the registry
			if info, err := os.Stat(gd.storagePath(file)); err != nil || info.Size() == 0 {
				t.Errorf("%s is not repaired: %v", file, err)
			}
		}
		for ref, digest := range digests {
			gd.waitServes(ref, digest)
		}

		gd.stop()
		gd.start()
		time.Sleep(time.Minute)
		if n, ok := gd.metric("fanout_scrub_looked_total"); !ok || int(n) >= len(digests) {
			t.Errorf("%v digests were checked after an ordinary restart", n)
		}
	})
}

// One repair makes the embedded registry whole, however many files of an image are empty.
func TestDamage_Repair(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"})
		hq, gd := sites["hq"], sites["gd"]
		digests, all := imagesToDamage(hq)
		for _, file := range all {
			must(t, os.Truncate(gd.storagePath(file), 0))
		}
		answers, err := gd.admin.Verify(t.Context(), &adminv1.VerifyRequest{Repair: true})
		must(t, err)
		for {
			r, err := answers.Recv()
			if errors.Is(err, io.EOF) {
				break
			}
			if must(t, err); r.GetDifference() != nil {
				t.Errorf("after the repair: %v", r.GetDifference())
			}
		}
		for ref, digest := range digests {
			gd.waitServes(ref, digest)
		}
	})
}

// Harbor's cache hides a damaged file. Once the agent has seen it, it counts until the manual's repair, also after a restart.
func TestDamage_Harbor(t *testing.T) {
	layer := registrytest.Bytes(1, 5000)
	blob := registry.DigestOf(layer)
	for name, content := range map[string][]byte{"empty": nil, "cut": layer[:100], "wrong": make([]byte, len(layer))} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", fake: true, harbor: true})
				hq, gd := sites["hq"], sites["gd"]
				isDamaged := func(w view.Site) error { return checkContains(w.Reason, "damaged") }
				first := hq.push("app/web:1", registrytest.NewImage(1, layer))
				hq.waitDeliveredEverywhere("app/web:1", first)
				gd.faulty.DamageFile(blob, content)
				must(t, checkContains(fmt.Sprint(gd.differences(&adminv1.VerifyRequest{Deep: name == "wrong"})), "wrong-bytes"))
				hq.waitRefStatus("app/web:1", "gd", isDamaged)

				gd.stop()
				gd.start()
				second := hq.push("app/api:1", registrytest.NewImage(2, layer))
				time.Sleep(time.Minute)
				hq.waitRefStatus("app/web:1", "gd", isDamaged)
				hq.requireWhy("app/api:1", "gd", blobFile(blob), "--repair", "Redis")
				must(t, gd.checkGone("app/api:1"))
				must(t, checkContains(fmt.Sprint(gd.differences(&adminv1.VerifyRequest{Repair: true})), blobFile(blob)))

				gd.faulty.RemoveFile(blob)
				if left := gd.differences(&adminv1.VerifyRequest{Repair: true}); len(left) > 0 {
					t.Errorf("after the repair: %v", left)
				}
				hq.waitDeliveredEverywhere("app/web:1", first)
				hq.waitDeliveredEverywhere("app/api:1", second)
			})
		})
	}
}

// A push with a damaged layer is not published, and the earlier images with that layer no longer count as delivered.
func TestDamage_AtTheSource(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := start(t, spec{name: "hq", group: "hq", fake: true, webhooks: true})["hq"]
		layer := registrytest.Bytes(1, 5000)
		hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", registrytest.NewImage(1, layer)))
		hq.faulty.DamageFile(registry.DigestOf(layer), make([]byte, len(layer)))
		hq.push("app/api:1", registrytest.NewImage(2, layer))
		_, err := hq.publish(&adminv1.PublishRequest{Ref: "app/api:1"})
		must(t, checkContains(fmt.Sprint(err), "damaged file"))
		hq.waitRefStatus("app/web:1", "hq", func(w view.Site) error { return checkContains(w.Reason, "damaged") })
	})
}

// A registry that sends no blob at all has an outage, and nobody should remove its files.
func TestDamage_NotDuringAnOutage(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := start(t, spec{name: "hq", group: "hq", fake: true, webhooks: true})["hq"]
		hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", image(1<<10, 1)))
		hq.faulty.AddFault(harbortest.Fault{Match: harbortest.On(http.MethodGet, "/blobs/"), Status: http.StatusBadGateway})
		found := fmt.Sprint(hq.differences(&adminv1.VerifyRequest{}))
		if !strings.Contains(found, "unreadable") || strings.Contains(found, "wrong-bytes") {
			t.Error(found)
		}
	})
}

func TestDamage_NotAfterOneBrokenRead(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := start(t, spec{name: "hq", group: "hq", fake: true, webhooks: true})["hq"]
		hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", image(1<<10, 1)))
		isWholeRead := func(r *http.Request) bool {
			return harbortest.On(http.MethodGet, "/web/blobs/")(r) && r.Header.Get("Range") == ""
		}
		hq.faulty.AddFault(harbortest.Fault{Match: isWholeRead, Times: 1, Status: http.StatusBadGateway})
		if found := hq.differences(&adminv1.VerifyRequest{Deep: true}); len(found) > 0 {
			t.Error(found)
		}
	})
}

// A registry that takes minutes for a last byte delays a delivery only a little. Damage is found again when it is quick.
func TestDamage_SlowLastByte(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", fake: true, harbor: true})
		hq, gd := sites["hq"], sites["gd"]
		hq.waitSiteState("gd", "synced")
		speedUp := gd.faulty.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
			if r.Method == http.MethodGet && r.Header.Get("Range") != "" {
				<-r.Context().Done()
			}
			return false
		}})

		layer := registrytest.Bytes(1, 5000)
		img := registrytest.NewImage(1, layer)
		took := gd.timeUntilServed("app/web:1", img.Manifest.Digest, func() { hq.push("app/web:1", img) })
		if took > 10*time.Second {
			t.Errorf("the delivery took %s", took)
		}
		if found := gd.differences(&adminv1.VerifyRequest{}); len(found) > 0 {
			t.Errorf("verify finds %v", found)
		}

		speedUp()
		time.Sleep(time.Minute)
		gd.faulty.DamageFile(registry.DigestOf(layer), nil)
		must(t, checkContains(fmt.Sprint(gd.differences(&adminv1.VerifyRequest{})), "wrong-bytes"))
	})
}
