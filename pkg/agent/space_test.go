package agent

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/seed/v1"
)

// No remedy needs a person at the site, or the day between two collections.
func TestSpace_HeadquartersFreesACity(t *testing.T) {
	freesACity(t, func(hq *site) { hq.applyGroups(true, "{groups: [hq/c], subscribe: {keep: 2}}") })
}

func TestSpace_PurgeFreesACity(t *testing.T) {
	freesACity(t, func(hq *site) { hq.purge("shop/web:1") })
}

func TestSpace_UnpublishFreesACity(t *testing.T) {
	freesACity(t, func(hq *site) { hq.unpublish("shop/web:1") })
}

// freesACity checks that an image that does not fit into a city arrives after a remedy at headquarters.
func freesACity(t *testing.T, remedy func(hq *site)) {
	inWorld(t, func(t *testing.T) {
		hq, city, _ := startSmallCity(t, "")
		old := hq.deliverReleases("shop/web:1", "shop/web:2", "shop/web:3")
		carried := startLinkMeter(t, hq.linkTo(city))
		next := hq.push("shop/web:4", image(releaseSize, 1))
		hq.waitLacksSpace("shop/web:4", "2.")
		hq.requireWhy("shop/web:4", "c", "MiB more", "lower subscribe.keep of hq/c")
		city.waitServes("shop/pay:fix", hq.push("shop/pay:fix", image(2<<10, 1)))
		carried(2<<10, 0)

		remedy(hq)
		city.waitServes("shop/web:4", next)
		city.waitServes("shop/web:3", old[2].Manifest.Digest)
		hq.waitSiteState("c", "synced")
	})
}

func TestSpace_UndoFetchesWhatGaveWay(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city, d := startSmallCity(t, "")
		old := hq.deliverReleases("shop/web:1", "shop/web:2", "shop/web:3")
		hq.unpublish("shop/web:1")
		hq.deliverReleases("shop/web:4")
		d.resize(2 * smallDiskSize)
		_, err := hq.admin.Undo(t.Context(), &adminv1.UndoRequest{Ref: "shop/web:1"})
		must(t, err)
		city.waitServes("shop/web:1", old[0].Manifest.Digest)
	})
}

// Previous images give way oldest first, and not to an image that would not fit anyway.
func TestSpace_PreviousImages(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		const ref = "shop/web:latest"
		hq, city, _ := startSmallCity(t, "")
		images := hq.deliverReleases(ref, ref, ref, ref)
		carried := startLinkMeter(t, hq.linkTo(city))
		hq.push("shop/web:oops", image(2*mib, 12))
		hq.waitLacksSpace("shop/web:oops", "11")
		carried(0, 0)
		time.Sleep(time.Minute)
		for _, img := range images[1:] {
			city.requireIntact("shop/web", img.Manifest.Digest)
		}
		hq.purge("shop/web:oops")
		hq.deliverReleases("shop/web:2")
		hq.waitSiteState("c", "synced")
	})
}

func TestSpace_OldImageStays(t *testing.T) {
	for name, next := range map[string]string{"a tag moves": "shop/web:1", "keep": "shop/web:2"} {
		subtestInWorld(t, name, func(t *testing.T) {
			hq, city, d := startSmallCity(t, "subscribe: {keep: 1}\n")
			old := hq.push("shop/web:1", image(10*mib, 1)) // there is no room for a second copy in the spool
			city.waitServes("shop/web:1", old)
			digest := hq.push(next, image(10*mib, 1))
			time.Sleep(10 * time.Minute)
			hq.waitLacksSpace(next, "2.")
			city.waitServes("shop/web:1", old)
			d.requireReserveKept(t)
			d.resize(2 * smallDiskSize)
			city.waitServes(next, digest)
		})
	}
}

// Each of the images would fit alone. Their second tags need no space.
func TestSpace_DeliveriesAtOnce(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city, d := startSmallCity(t, "")
		hq.linkTo(city).Shape(10*world.Mbit, time.Millisecond)
		carried, digests := startLinkMeter(t, hq.linkTo(city)), map[string]string{}
		for i := range 6 {
			img := image(releaseSize/2, 2)
			for _, tag := range []string{"1", "latest"} {
				ref := fmt.Sprintf("shop/app%d:%s", i, tag)
				digests[ref] = hq.push(ref, img)
			}
		}
		time.Sleep(2 * time.Minute)
		waiting := 0
		for ref := range digests {
			if city.checkGone(ref) == nil {
				hq.waitLacksSpace(ref, "2.")
				waiting++
			}
		}
		if waiting != 6 {
			t.Errorf("%d tags wait, want those of three images", waiting)
		}
		carried(3*releaseSize, 0)
		d.requireReserveKept(t)
		d.resize(2 * smallDiskSize)
		for ref, digest := range digests {
			city.waitServes(ref, digest)
		}
	})
}

// A layer takes its space once, however many refs wait for it. On two mounts, it takes that in the spool and in the registry.
func TestSpace_SharedLayerIsUploadedOnce(t *testing.T) {
	oneRepository := []string{"shop/web:1", "shop/web:main"}
	twoRepositories := []string{"shop/web:1", "shop/web:main", "shop/pay:1"}
	for name, c := range map[string]struct {
		refs   []string
		copies int64
	}{
		"one repository":               {oneRepository, 1},
		"two repositories":             {twoRepositories, 1},
		"one repository, two mounts":   {oneRepository, 2},
		"two repositories, two mounts": {twoRepositories, 2},
	} {
		subtestInWorld(t, name, func(t *testing.T) {
			d := &smallDisk{size: smallDiskSize, hasTwoMounts: c.copies == 2}
			sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "c", group: "hq/c", edit: d.mount})
			hq, city := sites["hq-a"], sites["c"]
			hq.linkTo(city).Shape(10*world.Mbit, time.Millisecond)
			img := image(releaseSize, 1)
			for _, ref := range c.refs {
				hq.push(ref, img)
			}
			for _, ref := range c.refs {
				city.waitServes(ref, img.Manifest.Digest)
			}
			copied := (c.copies - 1) * releaseSize
			if uploaded := d.uploaded.Load(); uploaded < copied || uploaded > copied+mib {
				t.Errorf("%d bytes were uploaded for a layer of %d", uploaded, releaseSize)
			}
			d.mu.Lock()
			defer d.mu.Unlock()
			if d.peak > c.copies*releaseSize+mib {
				t.Errorf("%d bytes were used for a layer of %d", d.peak, releaseSize)
			}
		})
	}
}

// A slow image with two tags has claimed most of an empty disk.
func TestSpace_ClaimGivesWay(t *testing.T) {
	for name, c := range map[string]struct {
		slow, fix int
		urgent    bool
	}{
		"urgent":       {10 * mib, 9 * mib, true},
		"smaller":      {17 * mib, 3 * mib / 2, false},
		"in the spool": {8 * mib, 11 * mib, true},
	} {
		subtestInWorld(t, name, func(t *testing.T) {
			hq, city, d := startSmallCity(t, "")
			link := hq.linkTo(city)
			link.Shape(4*world.Mbit, time.Millisecond)
			carried, slow := startLinkMeter(t, link), image(c.slow, 1)
			hq.push("shop/model:1", slow)
			hq.push("shop/model:main", slow)
			until(t, "a part has arrived", func() bool { return link.Forward.Bytes() > 2*mib })
			fix := hq.push("shop/web:fix", image(c.fix, 1))
			_, err := hq.publish(&adminv1.PublishRequest{Ref: "shop/web:fix", Urgent: c.urgent})
			must(t, err)
			city.waitServes("shop/web:fix", fix)
			hq.waitLacksSpace("shop/model:1", "")
			d.requireReserveKept(t)

			d.resize(2 * smallDiskSize)
			link.Shape(100*world.Mbit, time.Millisecond)
			city.waitServes("shop/model:1", slow.Manifest.Digest)
			if throughWindow := 2*c.slow >= smallDiskSize; throughWindow {
				carried(int64(c.slow+c.fix), mib)
			}
		})
	}
}

// The second image fits when the first has replaced its predecessor, so nobody is asked to act.
func TestSpace_WaitsBehindAClaim(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city, _ := startSmallCity(t, "subscribe: {keep: 1}\n")
		hq.deliverReleases("shop/web:1", "shop/pay:1")
		hq.linkTo(city).Shape(world.Mbit, time.Millisecond)
		hq.push("shop/web:2", image(releaseSize, 1))
		time.Sleep(2 * time.Second)
		second := hq.push("shop/pay:2", image(releaseSize, 1))
		hq.waitRefStatus("shop/pay:2", "c", inState("delivering", "other images are fetched first"))
		city.waitServes("shop/pay:2", second)
	})
}

func TestSpace_HeldForRollbacks(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city, _ := startSmallCity(t, "subscribe: {keep: 1}\n")
		hq.setStagedPolicy()
		var digest string
		for i := range 4 {
			ref := fmt.Sprint("prod/web:1.", i)
			digest = hq.push(ref, image(releaseSize, 1))
			hq.promote(ref+"@"+digest, "live", everywhere)
			time.Sleep(90 * time.Second)
		}
		hq.requireWhy("prod/web:live", "c", "MiB more", "lower holds.duration at headquarters")
		hq.stop()
		hq.settings += "holds: {duration: 1m}\n"
		hq.start()
		time.Sleep(5 * time.Minute) // the longest pause between two attempts
		hq.requireWhy("prod/web:live", "c", "its content is there", "rollout retry")
		city.requireIntact("prod/web", digest)
	})
}

// An agent without a reserve has filled the disk with a part of an image that is still wanted, and will never fit.
func TestSpace_UploadInTheReserve(t *testing.T) {
	for name, free := range map[string]int64{"full": -mib / 2, "almost full": 64 << 10} {
		subtestInWorld(t, name, func(t *testing.T) {
			d := &smallDisk{size: smallDiskSize}
			sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "c", group: "hq/c", edit: d.mount, supervised: true})
			hq, city := sites["hq-a"], sites["c"]
			link := hq.linkTo(city)
			link.Shape(4*world.Mbit, time.Millisecond)
			hq.push("shop/model:1", image(12*mib, 1))
			until(t, "most has arrived", func() bool { return link.Forward.Bytes() > 9*mib })
			city.stop()
			time.Sleep(time.Minute)
			used, _ := d.measure()
			d.resize(used + free)
			carried := startLinkMeter(t, link)
			city.start()
			time.Sleep(2 * time.Minute)
			hq.waitLacksSpace("shop/model:1", "")
			city.waitServes("shop/web:1", hq.push("shop/web:1", image(releaseSize, 1)))
			carried(releaseSize, mib)
		})
	}
}

// What the registry has of an unfinished upload is not needed a second time, and goes when nobody wants it.
func TestSpace_UnfinishedUpload(t *testing.T) {
	for _, then := range []string{"continued", "purged"} {
		subtestInWorld(t, then, func(t *testing.T) {
			hq, city, _ := startSmallCity(t, "")
			link := hq.linkTo(city)
			link.Shape(world.Mbit, time.Millisecond)
			carried := startLinkMeter(t, link)
			digest := hq.push("shop/model:1", image(16*mib, 1))
			until(t, "half has arrived", func() bool { return link.Forward.Bytes() > 8*mib })
			city.kill()
			time.Sleep(time.Minute)
			if then == "purged" {
				hq.purge("shop/model:1")
				link.Shape(100*world.Mbit, time.Millisecond)
				city.start()
				city.waitServes("shop/model:2", hq.push("shop/model:2", image(16*mib, 1)))
				return
			}
			city.start()
			city.waitServes("shop/model:1", digest)
			carried(16*mib, mib)
		})
	}
}

// During a freeze, content goes into the private repository, where it has no tag until all of it has arrived.
func TestSpace_SparesWhatHasArrived(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city, _ := startSmallCity(t, "holds: {staged: private}\n")
		_, err := city.admin.SetFreeze(t.Context(), &adminv1.SetFreezeRequest{
			Reason: "stocktaking", Until: timestamppb.New(time.Now().Add(time.Hour))})
		must(t, err)
		hq.push("shop/model:1", image(smallDiskSize, 1)) // each of its attempts collects garbage
		hq.linkTo(city).Shape(world.Mbit, time.Millisecond)
		img := registrytest.NewImage(1, registrytest.Bytes(1, releaseSize), registrytest.Bytes(2, 1<<10))
		hq.push("shop/web:1", img)
		until(t, "the small layer is there", func() bool { return city.storesImage(img) })
		hq.stopLink(city.group)
		time.Sleep(2 * time.Minute)
		if !city.storesImage(img) {
			t.Error("it was collected")
		}
	})
}

// The spool of a province gives way to its registry. Its cities also get what it has no room for.
func TestSpace_ProvinceRelays(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, _, _ := startSmallCity(t, "", spec{name: "below", group: "hq/c/below"})
		hq.deliverReleases("shop/web:1", "shop/web:2", "shop/web:3")
		for ref, img := range map[string]registrytest.Image{"shop/model:1": image(21*mib, 1), "shop/model:2": image(mib, 8)} {
			hq.push(ref, img)
			hq.waitLacksSpace(ref, "")
			hq.waitRefStatus(ref, "below", inState("delivered"))
		}
	})
}

func TestSpace_Seed(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city, _ := startSmallCity(t, "")
		hq.stopLink("hq/c")
		small := hq.push("shop/web:1", image(releaseSize, 1))
		hq.push("shop/model:1", image(2*mib, 10))
		time.Sleep(10 * time.Second)
		seed, _ := hq.exportSeed("hq/c")
		if got := city.importSeed(seed); len(got[seedv1.ImportSeedResponse_KIND_REFUSED]) != 1 {
			t.Errorf("the import reports %v", got)
		}
		city.waitServes("shop/web:1", small)
	})
}

func TestSpace_PushesOfClients(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		d := &smallDisk{size: smallDiskSize}
		hq := start(t, spec{name: "hq-a", group: "hq", edit: d.mount})["hq-a"]
		hq.deliverReleases("shop/web:1", "shop/web:2")
		pushBlob := func(b []byte) error {
			_, err := hq.registry.PushBlob(t.Context(), "shop/web", registry.DigestOf(b), registrytest.Whole(b))
			return err
		}
		unfinished, tooMuch := image(releaseSize, 1), registrytest.Bytes(1, releaseSize)
		for _, b := range unfinished.Blobs {
			must(t, pushBlob(b))
		}
		time.Sleep(10 * time.Minute)
		if err := pushBlob(tooMuch); !errors.Is(err, registry.ErrDiskFull) {
			t.Fatalf("a push that does not fit: %v", err)
		}

		// Docker does not announce the length of a layer.
		opened, err := hq.http.Post("http://"+hq.addr(5000)+"/v2/shop/web/blobs/uploads/", "", nil)
		must(t, err)
		opened.Body.Close()
		req, err := http.NewRequest(http.MethodPatch, opened.Header.Get("Location"), io.MultiReader(bytes.NewReader(tooMuch)))
		must(t, err)
		resp, err := hq.http.Do(req)
		must(t, err)
		body, err := io.ReadAll(resp.Body)
		must(t, errors.Join(err, resp.Body.Close(), checkContains(resp.Status+string(body), "507", "the disk of the registry is full")))

		hq.purge("shop/web:1")
		time.Sleep(time.Minute)
		hq.waitServes("shop/web:4", hq.push("shop/web:4", image(7*mib, 1))) // it also needs the space of the refused upload
		must(t, hq.registry.PutManifest(t.Context(), "shop/web", "3", unfinished.Manifest))
		hq.waitServes("shop/web:3", unfinished.Manifest.Digest)
		d.requireReserveKept(t)
	})
}

// An agent without a reserve, or another program, has left no byte free.
func TestSpace_FullSiteFreesItself(t *testing.T) {
	leftovers := map[string]func(hq, city *site){
		"spool": func(hq, city *site) {
			hq.linkTo(city).Shape(world.Mbit, time.Millisecond)
			hq.push("shop/web:4", image(releaseSize, 1))
			time.Sleep(20 * time.Second)
			hq.unpublish("shop/web:4")
		},
		"upload": func(_, city *site) {
			dir := city.storagePath("repositories/shop/web/_uploads/" + strings.Repeat("0", 36))
			must(city.t, errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(dir+"/data", make([]byte, mib), 0o600)))
		},
		"upload that was being verified": func(_, city *site) {
			dir := city.storagePath("repositories/shop/web/_uploads/" + strings.Repeat("0", 36))
			must(city.t, errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(dir+"/verified-1", make([]byte, mib), 0o600)))
		},
		"garbage":        func(hq, _ *site) { hq.deliverReleases("shop/web:4"); hq.purge("shop/web:4") },
		"previous image": func(hq, _ *site) { hq.deliverReleases("shop/web:1") },
	}
	for name, leave := range leftovers {
		for _, restarts := range []bool{true, false} {
			subtestInWorld(t, fmt.Sprint(name, ", restart ", restarts), func(t *testing.T) {
				d := &smallDisk{size: 10 * smallDiskSize}
				sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "c", group: "hq/c", edit: d.mount, supervised: true})
				hq, city := sites["hq-a"], sites["c"]
				newest := hq.deliverReleases("shop/web:1", "shop/web:2", "shop/web:3")[2].Manifest.Digest
				leave(hq, city)
				time.Sleep(time.Minute)
				used, _ := d.measure()
				d.resize(used - 64<<10)
				if restarts {
					city.stop()
					city.start()
				}
				hq.purge("shop/web:2")
				city.waitServes("shop/web:5", hq.push("shop/web:5", image(mib, 1)))
				city.waitServes("shop/web:3", newest)
			})
		}
	}
}
