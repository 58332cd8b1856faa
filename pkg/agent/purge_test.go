package agent

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func purgeIs(state string, words ...string) func(view.Site) error {
	return func(w view.Site) error {
		if w.Purge != state {
			return fmt.Errorf("the purge is not %s", state)
		}
		return checkContains(w.Reason, words...)
	}
}

// The city is away during the purge, and the fix is pushed to the same tag before it returns. The province is frozen.
func TestPurge(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		const collects = ", gc: {interval: 5s, grace: 10s}"
		sites := start(t, spec{name: "hq", group: "hq", keys: collects},
			spec{name: "gd", group: "hq/gd", keys: collects, edit: separateMounts}, spec{name: "sz", group: "hq/gd/sz", keys: collects})
		hq, gd, sz := sites["hq"], sites["gd"], sites["sz"]
		base, secret := registrytest.Bytes(1, 1000), registrytest.Bytes(2, 1000)
		leaky, shared := registrytest.NewImage(1, base, secret), registrytest.NewImage(2, base)
		index := registrytest.Image{Manifest: registrytest.NewIndex(leaky.Manifest, shared.Manifest)}
		sbom := registrytest.NewArtifact("application/spdx+json", "sbom", &leaky.Manifest)
		other := hq.push("app/web:0", registrytest.NewImage(4, base))
		for _, img := range []registrytest.Image{leaky, shared, sbom} {
			hq.push("app/web:"+img.Manifest.Digest, img)
		}
		leaked := hq.push("app/web:1", index)
		hq.waitDeliveredEverywhere("app/web:1", leaked)
		if !gd.hasSpooled(secret) {
			t.Fatal("the layer did not pass through the spool")
		}
		_, err := gd.admin.SetFreeze(t.Context(), &adminv1.SetFreezeRequest{Reason: "fair", Until: timestamppb.New(time.Now().Add(time.Hour))})
		must(t, err)
		sz.kill()

		if r := hq.purge("app/web:1"); !slices.Equal(r.GetPurged(), []string{leaked}) || len(r.GetKeptBy()) > 0 {
			t.Fatalf("purged %v", r)
		}
		hq.waitRefStatus("app/web:1", "gd", purgeIs(view.PurgeAwaitsGC))
		hq.requireWhy("app/web:1", "gd", "its layers are still at gd", "run the garbage collection")
		hq.waitRefStatus("app/web:1", "sz", purgeIs(view.PurgeWaits))
		hq.requireWhy("app/web:1", "sz", "still at sz")
		if _, err := hq.admin.Undo(t.Context(), &adminv1.UndoRequest{Ref: "app/web:1"}); err == nil || checkContains(err.Error(), "purged") != nil {
			t.Errorf("undo: %v", err)
		}
		fixed := hq.push("app/web:1", registrytest.NewImage(3, base))
		hq.waitRefStatus("app/web:1", "hq", func(w view.Site) error { return checkContains(w.Digest, fixed) })
		sz.start()

		for _, s := range sites {
			hq.waitRefStatus(catalog.PinRef("app/web", leaked).String(), s.name, purgeIs(view.Purged))
			hq.requireWhy("app/web@"+leaked, s.name, "nothing of it is left")
			s.waitManifestsGone("app/web", leaked, leaky.Manifest.Digest, sbom.Manifest.Digest)
			if _, err := s.registry.StatBlob(t.Context(), "app/web", registry.DigestOf(secret)); !errors.Is(err, registry.ErrNotFound) {
				t.Errorf("%s has the layer: %v", s.name, err)
			}
			if s.hasSpooled(secret) {
				t.Errorf("the spool of %s has the layer", s.name)
			}
			s.waitServes("app/web:0", other)
		}
		if !gd.hasSpooled(base) {
			t.Error("a layer that other images need has left the spool")
		}
	})
}

// Whatever keeps an image is named, and the purge continues when that is gone.
func TestPurge_Obstacles(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		const often = "sweep: {interval: 20s}\ndrift: {changed: accept, deleted: accept}\n"
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", fake: true, extra: often})
		hq, gd := sites["hq"], sites["gd"]
		img := image(1000, 1)
		leaked := img.Manifest.Digest
		for _, ref := range []string{"app/web:1", "app/web:latest", "app/copy:1"} {
			hq.waitDeliveredEverywhere(ref, hq.push(ref, img))
		}
		r := hq.purge("app/web:1")
		if !slices.Equal(r.GetKeptBy(), []string{"app/web:latest"}) || !slices.Equal(r.GetElsewhere(), []string{"app/copy:1"}) {
			t.Fatalf("purged %v", r)
		}
		hq.waitRefStatus("app/web:1", "gd", purgeIs(view.PurgeKept))
		hq.requireWhy("app/web:1", "gd", "still at gd", "another tag or a pin has it", "app/web:latest")
		gd.waitServes("app/web:latest", leaked)
		w, err := getDocument[view.Where](hq, "where?ref=app/web:1")
		must(t, errors.Join(err, checkContains(strings.Join(w.Notes, "\n"), "NOT removed", "fanoutctl unpublish app/web:latest --purge")))

		gd.push("app/web:mine", img)
		hq.waitDeliveredEverywhere("app/web:latest", hq.push("app/web:latest", image(1000, 1)))
		hq.waitManifestsGone("app/web", leaked)
		hq.waitRefStatus("app/web:1", "gd", purgeIs(view.PurgeRefused, "app/web:mine"))
		hq.requireWhy("app/web:1", "gd", "still at gd", "app/web:mine", "delete these tags")
		hq.waitSiteState("gd", "degraded", "a purged image is still here")

		must(t, gd.registry.DeleteTag(t.Context(), "app/web", "mine"))
		gd.faulty.Turn(func(k *harbortest.Knobs) { k.ReadOnly = true })
		hq.waitRefStatus("app/web:1", "gd", purgeIs(view.PurgeRefused, "read-only"))
		gd.faulty.Turn(func(k *harbortest.Knobs) { k.ReadOnly = false })
		hq.waitRefStatus("app/web:1", "gd", inState("delivered"))
		gd.waitServes("app/copy:1", leaked)

		gd.push("app/web:1", img) // as from a backup
		gd.waitManifestsGone("app/web", leaked)

		hq.push("app/web:1", img) // on purpose
		hq.waitDeliveredEverywhere("app/web:1", leaked)
		time.Sleep(time.Minute)
		gd.waitServes("app/web:1", leaked)
	})
}

// An image whose tag has moved on is purged by its digest, also from the spool of a site that is in the middle of it.
func TestPurge_ByDigest(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", extra: "limits: {download: 800kbps}\n"})
		hq, gd := sites["hq"], sites["gd"]
		secret := registrytest.Bytes(1, 4*mib)
		leaked := hq.push("app/web:1", registrytest.NewImage(1, secret))
		eventually(t, "the transfer has begun", func() error {
			if !gd.hasSpooled(secret) {
				return os.ErrNotExist
			}
			return nil
		})
		fixed := hq.push("app/web:1", image(1000, 1))
		hq.waitRefStatus("app/web:1", "hq", func(w view.Site) error { return checkContains(w.Digest, fixed) })

		typo := &adminv1.PurgeRequest{Ref: catalog.PinRef("app/web", registry.DigestOf(nil)).String()}
		if _, err := hq.admin.Purge(t.Context(), typo); err == nil || checkContains(err.Error(), "check the digest") != nil {
			t.Errorf("an unknown digest: %v", err)
		}
		began, pin := time.Now(), catalog.PinRef("app/web", leaked).String()
		if r := hq.purge(pin); r.GetDeletion().GetRef() != "app/web@"+leaked || r.GetDeletion().GetAlready() {
			t.Errorf("purged %v", r)
		}
		hq.waitRefStatus(pin, "gd", func(w view.Site) error { return checkContains(w.State, "delivered") })
		if gd.hasSpooled(secret) || time.Since(began) > 20*time.Second {
			t.Errorf("after %s, the spool has the layer: %t", time.Since(began), gd.hasSpooled(secret))
		}
		gd.waitServes("app/web:1", fixed)
		hq.waitManifestsGone("app/web", leaked)
		gd.waitManifestsGone("app/web", leaked)
		if !hq.purge(pin).GetDeletion().GetAlready() {
			t.Error("the second purge changed something")
		}
	})
}

// A new push ends a purge, also if a slow clock dates it before the purge.
func TestPurge_EndsWithASlowClock(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := start(t, spec{name: "hq", group: "hq", own: true})["hq"]
		img := image(1000, 1)
		digest := hq.push("app/web:1", img)
		hq.waitDeliveredEverywhere("app/web:1", digest)
		hq.purge("app/web:1")
		hq.waitRefStatus("app/web:1", "hq", purgeIs(view.PurgeAwaitsGC))

		hq.host.SetClock(-time.Hour)
		hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", img))
		hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", image(1000, 1)))
		time.Sleep(10 * time.Second)
		hq.requireIntact("app/web", digest)
	})
}

// A purge is not done while another index has a part of the image. It names that index, and leaves it.
func TestPurge_SharedPart(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", fake: true, harbor: true})
		hq, gd, leaky := sites["hq"], sites["gd"], image(1000, 1)
		secret := hq.push("app/web:"+leaky.Manifest.Digest, leaky)
		build := func(ref string) string {
			attestation := image(100, 1)
			hq.push("app/web:"+attestation.Manifest.Digest, attestation)
			digest := hq.push(ref, registrytest.Image{Manifest: registrytest.NewIndex(leaky.Manifest, attestation.Manifest)})
			hq.waitDeliveredEverywhere(ref, digest)
			return digest
		}
		untagged, purged, other := build("app/web:1"), build("app/web:1"), build("app/web:2")
		// Harbor does not delete a manifest that an index names.
		gd.faulty.AddFault(harbortest.Fault{Status: http.StatusPreconditionFailed, Code: "VIOLATE_FOREIGN_KEY_CONSTRAINT",
			Match: func(r *http.Request) bool {
				_, named := gd.faulty.Content("app/web", untagged)
				return named && harbortest.On(http.MethodDelete, secret)(r)
			}})
		r := view.PurgeOf(hq.purge("app/web:1"))
		if err := checkContains(r.Text(view.Style{}), secret, "are removed", "unpublish app/web:2 --purge"); err != nil || len(r.KeptBy) > 0 {
			t.Errorf("kept by %v: %v", r.KeptBy, err)
		}
		for _, s := range sites {
			hq.waitRefStatus("app/web:1", s.name, purgeIs(view.PurgeKept, "app/web:2"))
			s.waitManifestsGone("app/web", purged)
			hq.waitSiteState(s.name, "synced")
			hq.requireWhy("app/web:1", s.name, "the image is deleted, except")
		}
		hq.requireWhy("app/web:1", "gd", "purge", "app/web:2")

		hq.unpublish("app/web:2") // an undo would bring the part back
		hq.waitRefStatus("app/web:1", "hq", purgeIs(view.PurgeRefused, "app/web@"+other))
		hq.purge("app/web:2")
		hq.waitRefStatus("app/web:1", "gd", purgeIs(view.PurgeRefused, "app/web@"+untagged))
		hq.requireWhy("app/web:1", "gd", "--purge")
		if _, ok := gd.faulty.Content("app/web", untagged); !ok {
			t.Error("the older index was removed unasked")
		}
		hq.purge(catalog.PinRef("app/web", untagged).String())
		for _, s := range sites {
			hq.waitRefStatus("app/web:1", s.name, inState("delivered"))
			s.waitManifestsGone("app/web", secret)
		}
	})
}

// A purge names the tags of other repositories that have a platform of the image, alone or in an index.
func TestPurge_PartElsewhere(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, leaky := start(t, spec{name: "hq", group: "hq"})["hq"], image(1000, 1)
		for repo, part := range map[string]registrytest.Image{"app/web": leaky, "app/multi": leaky, "app/clean": image(1000, 1)} {
			other := image(100, 1)
			hq.push(repo+":"+part.Manifest.Digest, part)
			hq.push(repo+":"+other.Manifest.Digest, other)
			hq.waitDeliveredEverywhere(repo+":1", hq.push(repo+":1", registrytest.Image{Manifest: registrytest.NewIndex(part.Manifest, other.Manifest)}))
		}
		hq.waitDeliveredEverywhere("app/single:1", hq.push("app/single:1", leaky))
		for _, c := range [][]string{{"app/web:1", "app/multi:1", "app/single:1"}, {"app/single:1", "app/multi:1"}} {
			if r := hq.purge(c[0]); !slices.Equal(r.GetElsewhere(), c[1:]) {
				t.Errorf("the purge of %s names %v, want %v", c[0], r.GetElsewhere(), c[1:])
			}
		}
	})
}

// A pipeline publishes its push after the purge, and before the agent has removed the tag.
func TestPurge_PublishDoesNotEndIt(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := start(t, spec{name: "hq", group: "hq", fake: true})["hq"]
		leaked := hq.push("app/web:1", image(1000, 1))
		hq.publishAndRequireCopies("app/web:1", 1)
		hq.setReadOnly(true)
		hq.purge("app/web:1")

		_, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web:1"})
		requireError(t, "publish", err, "was purged")
		hq.setReadOnly(false)
		hq.waitManifestsGone("app/web", leaked)
	})
}
