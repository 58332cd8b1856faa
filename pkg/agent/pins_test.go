package agent

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func TestPins_Life(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "a", group: "hq", extra: "publish: {deletes: propagate}\n"},
			spec{name: "b", group: "hq", extra: "publish: {deletes: propagate}\n"},
			spec{name: "p", group: "hq/p", extra: "drift: {deleted: accept}\n", keys: `, names: [{match: "team/**", as: "mirror/**"}]`},
			spec{name: "q", group: "hq/q", own: true, extra: "drift: {deleted: accept}\n"})
		a, b, p, q := sites["a"], sites["b"], sites["p"], sites["q"]
		bare := b.pushByDigest("ops/operand", image(100_000, 1))
		ref, tag := "ops/operand@"+bare, pinTag("ops/operand", bare)
		_, err := a.get("/api/v1/where?ref=" + ref)
		must(t, checkContains(err.Error(), "is not pinned", "fanoutctl publish "+ref))
		_, err = a.publish(&adminv1.PublishRequest{Ref: "ops/other@" + bare})
		requireCode(t, "an unknown digest", err, codes.NotFound)

		p.kill() // it is away, and the image is in the registry of another member
		_, err = a.publish(&adminv1.PublishRequest{Ref: ref})
		must(t, err)
		p.start()
		a.waitDeliveredEverywhere(ref, bare)
		time.Sleep(time.Second)
		before := receivedBytes(a, q)
		a.deleteTag(tag)
		q.deleteTag(tag)
		a.waitServes(tag, bare)
		q.waitServes(tag, bare)
		if got := receivedBytes(a, q) - before; got > 0 {
			t.Errorf("the repairs took %v bytes", got)
		}

		part := image(100, 1)
		a.pushByDigest("team/app", part)
		index := a.pushIndex("team/app", "1", part.Manifest)
		a.waitDeliveredEverywhere("team/app:1", index)
		newer := a.push("team/app:1", image(100, 1))
		a.push(pinTag("team/app", newer), image(100, 1)) // nobody publishes such a tag
		a.waitDeliveredEverywhere("team/app:1", newer)
		running, foreign := "p.example:5000/mirror/app@"+part.Manifest.Digest, image(100, 1).Manifest.Digest
		b.pinIDs(10*time.Minute, map[string]string{running: "pinned", "hq.example/" + ref: "unchanged", bare: "skipped",
			"registry.k8s.io/pause@" + foreign: "skipped", "docker.io/team/app@" + foreign: "skipped", "team/app:1": "failed",
			strings.TrimPrefix(bare, "sha256:"): "skipped"})
		a.waitDeliveredEverywhere("team/app@"+index, index)
		time.Sleep(time.Minute)
		a.pinIDs(10*time.Minute, map[string]string{running: "unchanged"})
		a.pinIDs(time.Second, map[string]string{running: "unchanged"})
		a.pinIDs(15*time.Minute, map[string]string{running: "extended"})
		time.Sleep(15 * time.Minute)
		a.requirePins(bare, index)
		time.Sleep(4 * time.Minute)
		a.requirePins(bare)
		must(t, q.checkGone(pinTag("team/app", index)))

		// A second unpublish of a digest does not delete the tag that has it.
		a.pinIDs(0, map[string]string{"team/app@" + newer: "pinned"})
		a.waitServes(pinTag("team/app", newer), newer)
		for range 2 {
			_, err = a.admin.Unpublish(t.Context(), &adminv1.UnpublishRequest{Ref: "team/app@" + newer})
			must(t, err)
		}
		a.waitDeliveredEverywhere("team/app:1", newer)
		a.requirePins(bare)

		official := a.push("library/nginx:1", image(100, 1))
		a.waitDeliveredEverywhere("library/nginx:1", official)
		a.pinIDs(time.Minute, map[string]string{"nginx@" + official: "pinned", "quay.io/nginx@" + foreign: "skipped"})
	})
}

func TestPins_Staged(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "p", group: "hq/p"}, spec{name: "q", group: "hq/q"})
		hq, p, q := sites["hq"], sites["p"], sites["q"]
		hq.setStagedPolicy()
		const all = `{name: all, groups: ["**"]}`
		promote := func(wave string) (string, startedRollout) {
			digest := hq.push("prod/web:live", image(100, 1))
			r := hq.promote("prod/web:live@"+digest, "", wave)
			r.waitPhase("succeeded", 1)
			return digest, r
		}
		pinnedAt := func(digest, outcome string, want ...*site) {
			t.Helper()
			hq.pinIDs(0, map[string]string{"prod/web@" + digest: outcome})
			time.Sleep(10 * time.Second)
			for _, s := range []*site{p, q} {
				if has := s.checkGone(pinTag("prod/web", digest)) != nil; has != slices.Contains(want, s) {
					t.Errorf("%s has the pin: %v", s.name, has)
				}
			}
		}
		old, _ := promote(all)
		promote(all)
		bad, r := promote(all)
		r.steer("rollback")
		eventually(t, "the rollback", func() error { return checkContains(r.document().Phase, catalog.RolloutRolledBack) })
		pinnedAt(bad, "pinned")
		pinnedAt(old, "pinned", p, q)

		canary := hq.push("prod/web:live", image(100, 1))
		pinnedAt(canary, "pinned")
		hq.promote("prod/web:live@"+canary, "", `{name: one, groups: [hq/p]}`).waitPhase("succeeded", 1)
		pinnedAt(canary, "extended", p)
		pinnedAt(canary, "unchanged", p)

		bare := hq.pushByDigest("prod/web", image(100, 1))
		pinnedAt(bare, "pinned")
		hq.promote("prod/web@"+bare, "", all).waitPhase("succeeded", 1)
		pinnedAt(bare, "unchanged", p, q)
		_, err := hq.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{"prod/web:live"},
			As: catalog.PinRef("prod/web", old).Tag})
		if err == nil || !strings.Contains(err.Error(), "use another tag") {
			t.Errorf("a promotion to the tag of another pin: %v", err)
		}
	})
}

func TestPins_FromBelow(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq", own: true}, spec{name: "p", group: "hq/p", own: true})
		hq, p := sites["hq"], sites["p"]
		old := hq.push("team/app:1", image(1000, 2))
		hq.waitDeliveredEverywhere("team/app:1", old)
		hq.waitDeliveredEverywhere("team/app:1", hq.push("team/app:1", image(1000, 1)))
		hq.killRegistry()
		must(t, os.RemoveAll(filepath.Join(hq.dir, "registry")))
		hq.startRegistry(true)
		hq.pinIDs(0, map[string]string{"team/app@" + old: "pinned"})
		hq.waitServes(pinTag("team/app", old), old)
		p.waitServes(pinTag("team/app", old), old)
	})
}

// Headquarters has collected an earlier image with its signature, which no record lists.
func TestPins_CollectedImageSaysThatSignaturesAreLost(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq", fake: true, harbor: true, webhooks: true}, spec{name: "gd", group: "hq/gd"})
		hq, gd := sites["hq"], sites["gd"]
		hq.faulty.SetProject("app", harbortest.Project{})
		signed := image(1<<10, 1)
		earlier := hq.push("app/web:latest", signed)
		gd.waitReferrers("app/web", signed.Manifest, hq.sign("app/web", signed.Manifest, "release"))
		latest := pushAndWait(hq, "app/web:latest", gd)
		hq.faulty.CollectGarbage()

		for digest, warns := range map[string]bool{earlier: true, latest: false} {
			answers, err := hq.publish(&adminv1.PublishRequest{Ref: "app/web@" + digest})
			must(t, err)
			if message := answers[len(answers)-1].GetMessage(); strings.Contains(message, "sign it again") != warns {
				t.Errorf("the pin of %s says %q", digest, message)
			}
		}
		again := hq.sign("app/web", signed.Manifest, "again")
		eventually(t, "the new signature travels", func() error {
			_, err := gd.registry.Resolve(t.Context(), "app/web", again.Digest)
			return err
		})
	})
}

func TestPins_Pushes(t *testing.T) {
	for name, hqSpec := range map[string]spec{"notified": {own: true}, "listed": {fake: true, harbor: true}} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				hqSpec.name, hqSpec.group, hqSpec.extra = "hq", "hq", "publish: {digests: [ops/**]}\n"
				hq := start(t, hqSpec)["hq"]
				if hqSpec.fake {
					hq.faulty.SetProject("ops", harbortest.Project{})
					hq.faulty.SetProject("team", harbortest.Project{})
				}
				time.Sleep(time.Second)
				bare, part, tagged := image(100, 1), image(100, 1), image(100, 1)
				for _, img := range []registrytest.Image{bare, part, tagged, registrytest.NewArtifact("application/x.sig", "", &bare.Manifest)} {
					hq.pushByDigest("ops/a", img)
				}
				hq.pushByDigest("team/other", image(100, 1))
				time.Sleep(time.Minute)
				hq.push("ops/a:1", tagged)
				index := hq.pushIndex("ops/a", "", part.Manifest)
				time.Sleep(20 * time.Minute)
				hq.requirePins(bare.Manifest.Digest, index)

				late := hq.pushIndex("ops/a", "", bare.Manifest)
				time.Sleep(20 * time.Minute)
				hq.requirePins(late, index)
			})
		})
	}
}

// Headquarters has lost an expired image. Its pin brings back both kinds of signatures, and verify checks its hold.
func TestPins_Expired(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq", fake: true, extra: quickSweeps},
			spec{name: "p", group: "hq/p", fake: true, extra: "scrub: {interval: 1m}\n"})
		hq, p := sites["hq"], sites["p"]
		img := image(100, 1)
		referrer := registrytest.NewArtifact("application/x.sig", "signed", &img.Manifest)
		digest := hq.pushByDigest("app/web", img)
		hq.pushByDigest("app/web", referrer)
		hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", img))
		signature := "app/web:" + catalog.SignatureTags(digest)[0]
		signed := hq.push(signature, image(100, 1))
		hq.waitDeliveredEverywhere(signature, signed)
		hq.deleteByRetention("app/web:1", signature)
		hq.waitRecordState("app/web:1", "expired")
		hq.waitRecordState(signature, "expired")
		for _, d := range []string{digest, referrer.Manifest.Digest, signed} {
			hq.faulty.RemoveManifest("app/web", d)
		}
		hq.pinIDs(0, map[string]string{"app/web@" + digest: "pinned"})
		hq.waitDeliveredEverywhere("app/web@"+digest, digest)
		hq.waitServes(signature, signed)
		hq.requireIntact("app/web", referrer.Manifest.Digest)

		layer := registry.DigestOf(img.Blobs[len(img.Blobs)-1])
		for _, s := range sites {
			s.faulty.RemoveBlob(registry.HeldRepository, layer)
		}
		stream, err := hq.admin.Verify(t.Context(), &adminv1.VerifyRequest{Site: "hq", Repair: true})
		for err == nil {
			_, err = stream.Recv()
		}
		if !errors.Is(err, io.EOF) {
			t.Fatal(err)
		}
		hq.requireIntact(registry.HeldRepository, digest)
		eventually(t, "the scrub repairs the hold", func() error {
			_, err := p.registry.StatBlob(t.Context(), registry.HeldRepository, layer)
			return err
		})
	})
}
