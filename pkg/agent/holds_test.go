package agent

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestHolds_Staged: private staged content can't be pulled, reaches a city, and counts against the team's quota only when
// its tag is about to move. A rollback needs no transfer after a garbage collection.
func TestHolds_Staged(t *testing.T) { inWorld(t, testHoldsStaged) }

func testHoldsStaged(t *testing.T) {
	hq, gd, all := withHarborBelow(t, "holds: {staged: private}\n", spec{name: "sz-a", group: "hq/gd/sz"})
	sz, old := all["sz-a"], image(64<<10, 1)
	was := hq.push(heldRef, old)
	hq.waitDeliveredEverywhere(heldRef, was)
	hq.setStagedPolicy()
	sz.kill()
	gd.faulty.SetProject("prod", harbortest.Project{Quota: 100 << 10})
	is := hq.push(heldRef, image(64<<10, 2))
	gd.waitHolds(registry.HeldRepository, was, is)
	if _, err := gd.registry.Resolve(t.Context(), heldRepo, is); !errors.Is(err, registry.ErrNotFound) {
		t.Errorf("staged content can be pulled: %v", err)
	}
	gd.faulty.SetTag(registry.HeldRepository, local.HoldRef(registry.HeldRepository, heldRepo, is).Tag, "")
	gd.waitHolds(registry.HeldRepository, was, is)
	ready, err := gd.admin.Ready(t.Context(), &adminv1.ReadyRequest{Needs: []*adminv1.Need{{Repository: heldRepo, Digest: is}}})
	must(t, errors.Join(err, checkContains(ready.String(), "raise the quota")))
	gd.faulty.SetProject("prod", harbortest.Project{})

	gd.kill() // the city gets it from the registry, and not from a spool
	gd.settings += "limits: {spool: 32KiB}\n"
	gd.start()
	sz.start()
	p := hq.promote(heldRef+"@"+is, "", `{name: all, groups: ["**"]}`)
	p.waitPhase("succeeded", 1)
	gd.waitServes(heldRef, is)
	sz.waitServes(heldRef, is)
	gd.collectImage(old)
	p.steer("rollback")
	p.waitPhase("rolled-back", 1)
	gd.waitServes(heldRef, was)
	if got := receivedBytes(gd); got > 0 {
		t.Errorf("%v bytes of blobs were taken to move tags", got)
	}
}

// TestHolds_Move: holds stay in the team's repository while they can't be private, and doctor and why say so. Then they move
// with their referrers, serve an undo, and go with their manifests at the end of their time.
func TestHolds_Move(t *testing.T) { inWorld(t, testHoldsMove) }

func testHoldsMove(t *testing.T) {
	hq, gd, _ := withHarborBelow(t, "holds: {duration: 10m}\n")
	img := image(64<<10, 1)
	digest := hq.push(heldRef, img)
	signature := registrytest.NewArtifact("application/vnd.example.signature", "signed", &img.Manifest)
	registrytest.Push(t, hq.registry, heldRepo, signature.Manifest.Digest, signature)
	eventually(t, "the signature arrives", func() error {
		_, err := gd.registry.Resolve(t.Context(), heldRepo, signature.Manifest.Digest)
		return err
	})
	hq.waitDeliveredEverywhere(heldRef, digest)
	gd.faulty.SetProject("fanout", harbortest.Project{Metadata: map[string]string{"public": "true"}})
	hq.unpublish(heldRef)
	gd.waitHolds(heldRepo, digest)
	gd.requireHoldsCheck("warn", "is public")

	gd.faulty.SetProject("prod", harbortest.Project{Quota: 100 << 10})
	hq.push("prod/api:1", image(64<<10, 1))
	hq.waitRefStatus("prod/api:1", "gd-a", func(w view.Site) error {
		text, err := json.Marshal(w)
		return errors.Join(err, checkContains(string(text), "quota", "of which 64 KiB are held content"))
	})
	gd.faulty.SetProject("prod", harbortest.Project{})

	gd.faulty.SetProject("fanout", harbortest.Project{})
	gd.faulty.Turn(func(k *harbortest.Knobs) { k.NoMounts = true })
	gd.requireHoldsCheck("warn", "does not mount")
	time.Sleep(30 * time.Second)
	gd.waitHolds(heldRepo, digest)
	gd.faulty.Turn(func(k *harbortest.Knobs) { k.NoMounts = false })
	gd.requireHoldsCheck("held content is in fanout/held")
	gd.waitHolds(registry.HeldRepository, digest)

	gd.collectImage(signature)
	gd.collectImage(img)
	taken := receivedBytes(gd)
	_, err := hq.admin.Undo(t.Context(), &adminv1.UndoRequest{Ref: heldRef})
	must(t, err)
	gd.waitServes(heldRef, digest)
	gd.requireIntact(heldRepo, signature.Manifest.Digest)
	if got := receivedBytes(gd) - taken; got > 0 {
		t.Errorf("%v bytes of blobs were taken for an undo", got)
	}
	gd.waitHolds(registry.HeldRepository)

	// A copy that Harbor's replication brought goes, too.
	m := img.Manifest
	gd.faulty.PutManifest(registry.HeldRepository, local.HoldRef(registry.HeldRepository, "prod/api", digest).Tag, m.MediaType, m.Content)
	hq.unpublish(heldRef)
	eventually(t, "it is deleted", func() error { return gd.checkGone(heldRef) })
	gd.waitHolds(registry.HeldRepository, digest)
	gd.requireIntact(registry.HeldRepository, digest)
	time.Sleep(9 * time.Minute)
	gd.waitHolds(registry.HeldRepository)
	for _, d := range []string{digest, signature.Manifest.Digest} {
		eventually(t, "its manifests go", func() error { return gd.checkGone(registry.HeldRepository + ":" + d) })
	}
}

// TestHolds_QuotaAtAWave: when a later wave opens, the quota has room for only one of two images. No tag moves.
func TestHolds_QuotaAtAWave(t *testing.T) { inWorld(t, testHoldsQuotaAtAWave) }

func testHoldsQuotaAtAWave(t *testing.T) {
	hq, gd, _ := withHarborBelow(t, "holds: {staged: private}\n")
	hq.setStagedPolicy()
	var refs []string
	for _, ref := range []string{"prod/api:1", "prod/web:1"} {
		digest := hq.push(ref, image(64<<10, 1))
		hq.waitRefStatus(ref, "gd-a", inState("held"))
		refs = append(refs, ref+"@"+digest)
	}
	started, err := hq.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: refs, PlanName: "plan.yaml",
		Plan: []byte(`{apiVersion: fanout/v1, kind: Plan, metadata: {name: plan}, spec: {waves: [{name: first, groups: [hq]},
  {name: later, groups: [hq/gd], gates: {before: [{approval: {}}]}}]}}`)})
	must(t, err)
	p := startedRollout{hq, started.GetRollout().GetId()}
	p.waitPhase("awaiting-approval", 1)
	gd.faulty.SetProject("prod", harbortest.Project{Quota: 100 << 10})
	p.steer("approve")
	p.waitUntil("the rollout names the quota", func(r *catalogv1.Rollout) error { return checkContains(fmt.Sprint(r.GetGroups()), "quota") })
	for _, ref := range []string{"prod/api:1", "prod/web:1"} {
		if writes := gd.faulty.TagWrites(ref); len(writes) > 0 {
			t.Errorf("%s has moved: %v", ref, writes)
		}
	}
	gd.faulty.SetProject("prod", harbortest.Project{})
	for _, ref := range refs {
		ref, digest, _ := strings.Cut(ref, "@")
		gd.waitServes(ref, digest)
	}
}

// While the private project can't take it, staged content stays away from the team's repository.
func TestHolds_FailClosed(t *testing.T) {
	for words, project := range map[string]harbortest.Project{
		"quota of project fanout": {Quota: 40 << 10},
		"is public":               {Metadata: map[string]string{"public": "true"}},
	} {
		t.Run(words, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				hq, gd, _ := withHarborBelow(t, "holds: {staged: private}\n")
				hq.waitDeliveredEverywhere(heldRef, hq.push(heldRef, image(1000, 1)))
				gd.faulty.SetProject("fanout", project)
				hq.setStagedPolicy()
				digest := hq.push(heldRef, image(64<<10, 1))
				hq.waitRefStatus(heldRef, "gd-a", func(w view.Site) error { return checkContains(w.Summary, words) })
				p := hq.promote(heldRef+"@"+digest, "", `{name: all, groups: ["**"]}`)
				p.waitUntil("the rollout names the reason", func(r *catalogv1.Rollout) error { return checkContains(fmt.Sprint(r.GetGroups()), words) })
				time.Sleep(time.Minute)
				must(t, gd.checkGone(heldRepo+":"+digest))
				gd.requireHoldsCheck("warn", words, "staged content does not arrive")

				gd.faulty.SetProject("fanout", harbortest.Project{})
				hq.waitRefStatus(heldRef, "gd-a", inState("held"))
				gd.requireIntact(registry.HeldRepository, digest)
				must(t, gd.checkGone(heldRepo+":"+digest))
				eventually(t, "doctor no longer warns", func() error { return checkContains(gd.checkOfHolds(), "held and staged content") })
			})
		})
	}
}

// A registry without mounts can't keep anything private. It still takes part in rollouts, and doctor says what that means.
func TestHolds_NeverPrivate(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, gd, _ := withHarborBelow(t, "holds: {staged: private}\n")
		gd.faulty.Turn(func(k *harbortest.Knobs) { k.NoMounts = true })
		hq.setStagedPolicy()
		digest := hq.push(heldRef, image(1000, 1))
		hq.waitRefStatus(heldRef, "gd-a", inState("held"))
		gd.requireHoldsCheck("warn", "does not mount", "staged content can be pulled")
		hq.promote(heldRef+"@"+digest, "", `{name: all, groups: ["**"]}`)
		gd.waitServes(heldRef, digest)
	})
}

// TestHold_IsExtended: an image has a hold of its first layer when its link stops. The hold gets the other layer when
// that has arrived, and the tag waits for an older one.
func TestHold_IsExtended(t *testing.T) { inWorld(t, testHoldIsExtended) }

func testHoldIsExtended(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"},
		spec{name: "gd-a", group: "hq/gd", fake: true, harbor: true, extra: "delta: never\n"})
	hq, gd := sites["hq-a"], sites["gd-a"]
	link := hq.linkTo(gd)
	link.Shape(16<<10, time.Millisecond)
	link.Cut()
	hq.push("app/web:1", registrytest.NewImage(1, registrytest.Bytes(1, 20*mib)))
	first, second := registrytest.Bytes(2, mib+1000), registrytest.Bytes(3, 3*mib)
	hq.push("app/web:2", registrytest.NewImage(2, first, second))
	time.Sleep(time.Minute)
	link.Heal()
	await := func(repo string, layer []byte, limit time.Duration) {
		t.Helper()
		within(t, limit, "a layer in "+repo, func() error {
			time.Sleep(time.Second)
			_, err := gd.registry.StatBlob(t.Context(), repo, registry.DigestOf(layer))
			return err
		})
	}
	await("app/web", first, time.Hour)
	hq.applyBudget("{groups: [hq/gd], link: [{rate: 0}]}", gd)
	await(registry.HeldRepository, first, time.Minute)
	hq.applyBudget("{groups: [hq/gd], link: [{rate: 1Mbps}]}", gd)
	await("app/web", second, time.Hour)
	await(registry.HeldRepository, second, time.Minute)
}
