package agent

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/names/digests"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestRefusal_Push: each command names the refusal of an image, or of one of its platforms, also after a restart. The city
// gets the image, and the refusal clears by itself.
func TestRefusal_Push(t *testing.T) {
	for _, part := range []string{"image", "platform"} {
		t.Run(part, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				hq, gd, all := withPullRules(t, spec{name: "sz-a", group: "hq/gd/sz"})
				img := image(1<<10, 1)
				gd.refusePulls(hq.pushByDigest("prod/web", img))
				digest := img.Manifest.Digest
				if part == "image" {
					hq.push(liveRef, img)
				} else {
					digest = hq.pushIndex("prod/web", "live", img.Manifest)
				}
				hq.waitRefStatus(liveRef, "sz-a", inState("delivered"))
				if got := all["sz-a"].digestOf(liveRef); got != digest {
					t.Errorf("the city shows %s, want %s", got, digest)
				}
				hq.waitRefStatus(liveRef, "gd-a", inState("failed", "2 vulnerabilities"))
				hq.waitSiteState("gd-a", "degraded", forbids, "2 vulnerabilities")
				hq.requireWhy(liveRef, "gd-a", forbids, "scan, sign or fix")
				gd.waitDoctorCheck("pulls", "fail", liveRef, forbids)
				hq.waitDoctorCheck("pulls at gd-a", "warn", forbids)
				must(t, checkContains(fmt.Sprint(hq.differences(&adminv1.VerifyRequest{Site: "gd-a"})), forbids))

				gd.kill()
				remove := gd.faulty.AddFault(harbortest.Fault{Match: harbortest.On(http.MethodHead, "/manifests/live"), Hang: true})
				gd.start()
				time.Sleep(10 * time.Second)
				hq.waitRefStatus(liveRef, "gd-a", func(w view.Site) error {
					if w.State == "delivered" {
						t.Errorf("after a restart: %+v", w)
					}
					return nil
				})
				remove()
				gd.refusePulls()
				hq.waitRefStatus(liveRef, "gd-a", inState("delivered"))
				hq.waitSiteState("gd-a", "synced")
				if n := gd.faulty.Pulls(); n > 0 {
					t.Errorf("the checks count as %d pulls", n)
				}
			})
		})
	}
}

// TestRefusal_Later: the first answer of each command names an image that is refused after its delivery.
func TestRefusal_Later(t *testing.T) {
	for name, find := range map[string]func(hq *site){
		"where": func(hq *site) {
			doc, err := getDocument[view.Where](hq, "where?ref="+liveRef)
			must(hq.t, errors.Join(err, checkContains(fmt.Sprintf("%+v", doc.Sites), "failed", forbids)))
		},
		"why": func(hq *site) { hq.requireWhy(liveRef, "gd-a", "is not at gd-a", forbids) },
		"verify": func(hq *site) {
			found := fmt.Sprint(hq.differences(&adminv1.VerifyRequest{Site: "gd-a", Repair: true}))
			if must(hq.t, checkContains(found, forbids)); strings.Contains(found, "remove the file") {
				hq.t.Errorf("the refusal counts as damage: %s", found)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				hq, gd, _ := withPullRules(t)
				digest := hq.push(liveRef, image(1<<10, 1))
				hq.waitDeliveredEverywhere(liveRef, digest)
				time.Sleep(6 * time.Minute) // the sweeps no longer ask for a new tag
				gd.refusePulls(digest)
				find(hq)
				hq.waitSiteState("gd-a", "degraded", forbids)
			})
		})
	}
}

// TestRefusal_Rollout: no tag of a set moves while one image is refused, neither forward nor back.
func TestRefusal_Rollout(t *testing.T) { inWorld(t, testRefusalRollout) }

func testRefusalRollout(t *testing.T) {
	hq, gd, _ := withPullRules(t)
	web, api := hq.push(liveRef, image(1<<10, 1)), hq.push(otherRef, image(1<<10, 2))
	hq.waitDeliveredEverywhere(liveRef, web)
	hq.waitDeliveredEverywhere(otherRef, api)
	hq.setStagedPolicy()
	platform := image(1<<10, 3)
	gd.refusePulls(hq.pushByDigest("prod/web", platform))
	nextWeb, nextAPI := hq.pushIndex("prod/web", "live", platform.Manifest), hq.push(otherRef, image(1<<10, 4))
	hq.waitRefStatus(liveRef, "gd-a", inState("held"))
	hq.waitRefStatus(otherRef, "gd-a", inState("held"))
	started, err := hq.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{liveRef, otherRef}})
	must(t, err)
	p := startedRollout{hq, started.GetRollout().GetId()}
	p.waitGroupReason(forbids, liveRef, "2 vulnerabilities")
	gd.faulty.Requests()
	gd.requireTagStays(liveRef, web)
	gd.requireTagStays(otherRef, api)
	for _, r := range gd.faulty.Requests() {
		if r.Method == http.MethodPut && strings.HasPrefix(r.Path, "/v2/prod/") && strings.Contains(r.Path, "/manifests/") {
			t.Fatalf("%s is put again, which would restart its scan", r.Path)
		}
	}
	hq.waitRefStatus(liveRef, "gd-a", inState("waiting", forbids+" prod/web@"+digests.Short(nextWeb), liveRef+" stays as it is"))
	hq.waitSiteState("gd-a", "syncing", forbids)
	must(t, checkContains(fmt.Sprint(hq.differences(&adminv1.VerifyRequest{Site: "gd-a"})), forbids))
	p.waitPhase("running", 0)
	gd.refusePulls(web)
	p.waitPhase("succeeded", 1)
	gd.waitServes(otherRef, nextAPI)

	p.steer("rollback")
	p.waitGroupReason(forbids)
	gd.requireTagStays(liveRef, nextWeb)
	gd.requireTagStays(otherRef, nextAPI)
	gd.refusePulls()
	p.waitPhase("rolled-back", 1)
	gd.waitServes(liveRef, web)
}

// TestRefusal_Replaced: an image that is refused does not keep a rollout from replacing it.
func TestRefusal_Replaced(t *testing.T) { inWorld(t, testRefusalReplaced) }

func testRefusalReplaced(t *testing.T) {
	hq, gd, _ := withPullRules(t)
	old := image(1<<10, 1)
	gd.refusePulls(old.Manifest.Digest)
	hq.push(liveRef, old)
	hq.waitRefStatus(liveRef, "gd-a", inState("failed"))
	hq.setStagedPolicy()
	next := hq.push(liveRef, image(1<<10, 2))
	time.Sleep(time.Minute)
	started, err := hq.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{liveRef}, PlanName: "plan.yaml",
		Plan: []byte(`{apiVersion: fanout/v1, kind: Plan, metadata: {name: plan}, spec: {waves: [{name: first, groups: [hq]},
  {name: later, groups: [hq/gd], gates: {before: [{approval: {}}]}}]}}`)})
	must(t, err)
	p := startedRollout{hq, started.GetRollout().GetId()}
	p.waitPhase("awaiting-approval", 1)
	time.Sleep(time.Minute)
	hq.waitRefStatus(liveRef, "gd-a", inState("held", forbids))
	p.steer("approve")
	p.waitPhase("succeeded", 2)
	gd.waitServes(liveRef, next)
}

// TestRefusal_AfterTheMove: a site whose registry refuses only the tag has failed.
func TestRefusal_AfterTheMove(t *testing.T) { inWorld(t, testRefusalAfterTheMove) }

func testRefusalAfterTheMove(t *testing.T) {
	hq, gd, _ := withPullRules(t)
	hq.setStagedPolicy()
	digest := hq.push(liveRef, image(1<<10, 1))
	gd.faulty.AddFault(harbortest.Fault{Status: http.StatusPreconditionFailed, Code: "PROJECTPOLICYVIOLATION",
		Message: "The image is not signed by cosign.", Match: func(r *http.Request) bool {
			return strings.HasSuffix(r.URL.Path, "/manifests/live") && gd.faulty.Tag("prod/web", "live") == digest
		}})
	hq.promote(liveRef+"@"+digest, "", oneWave).waitGroupPhase("hq/gd", "failed", "not signed by cosign")
}

// TestRefusal_Scan: the agent asks once for a scan that is missing, and the ref waits while that runs.
func TestRefusal_Scan(t *testing.T) { inWorld(t, testRefusalScan) }

func testRefusalScan(t *testing.T) {
	hq, gd, _ := withPullRules(t)
	img := image(1<<10, 1)
	gd.refusePulls(img.Manifest.Digest)
	var scans atomic.Int32
	gd.faulty.AddFault(harbortest.Fault{Status: http.StatusAccepted, Match: func(r *http.Request) bool {
		return strings.HasSuffix(r.URL.Path, "/artifacts/"+img.Manifest.Digest+"/scan") && scans.Add(1) > 0
	}})
	gd.faulty.AddFault(harbortest.Fault{Status: http.StatusOK, ContentType: "application/json",
		Body: `{"scan_overview": {"report": {"scan_status": "Running"}}}`, Match: func(r *http.Request) bool {
			return r.URL.Query().Has("with_scan_overview") && scans.Load() > 0
		}})
	hq.push(liveRef, img)
	gd.requireTagStays(liveRef, img.Manifest.Digest)
	hq.waitRefStatus(liveRef, "gd-a", inState("waiting", forbids))
	if n := scans.Load(); n != 1 {
		t.Errorf("the agent asked for %d scans", n)
	}
	gd.refusePulls()
	hq.waitRefStatus(liveRef, "gd-a", inState("delivered"))
}

// TestRefusal_ScanEnds: a scan that ends between a refusal and the agent's next request is no failure.
func TestRefusal_ScanEnds(t *testing.T) { inWorld(t, testRefusalScanEnds) }

func testRefusalScanEnds(t *testing.T) {
	hq, gd, _ := withPullRules(t)
	hq.waitDeliveredEverywhere(liveRef, hq.push(liveRef, image(1<<10, 1)))
	gd.refusePullsFor(20 * time.Second)
	hq.waitDeliveredEverywhere(liveRef, hq.push(liveRef, image(1<<10, 1)))
	if n := gd.countEvents("Failed"); n > 0 {
		t.Errorf("there are %d warnings of failures", n)
	}
}

// TestRefusal_PublishWaits: publish --wait waits for the scan of a push, and fails if the image is refused after it.
func TestRefusal_PublishWaits(t *testing.T) { inWorld(t, testRefusalPublishWaits) }

func testRefusalPublishWaits(t *testing.T) {
	hq := start(t, spec{name: "hq-a", group: "hq", fake: true, harbor: true})["hq-a"]
	hq.faulty.Turn(func(k *harbortest.Knobs) { k.ArtifactRight = true })
	good, vulnerable := image(1<<10, 1), image(1<<10, 1)
	hq.refusePulls(vulnerable.Manifest.Digest)

	hq.refusePullsFor(time.Minute)
	hq.push(liveRef, good)
	_, err := hq.publish(&adminv1.PublishRequest{Ref: liveRef})
	must(t, checkContains(fmt.Sprint(err), forbids, "Running"))
	all, err := hq.publish(&adminv1.PublishRequest{Ref: liveRef, Wait: true})
	must(t, err)
	must(t, checkContains(all[0].GetMessage(), "scanning"))
	if last := all[len(all)-1]; last.GetDigest() != good.Manifest.Digest || last.GetDelivered() != 1 {
		t.Errorf("the publish ends with %v", last)
	}

	hq.refusePullsFor(time.Minute)
	hq.push(liveRef, vulnerable)
	_, err = hq.publish(&adminv1.PublishRequest{Ref: liveRef, Wait: true})
	must(t, checkContains(fmt.Sprint(err), forbids, "2 vulnerabilities"))
}

// TestRefusal_Headquarters: a push that Harbor blocks waits, and is published when Harbor serves it.
func TestRefusal_Headquarters(t *testing.T) { inWorld(t, testRefusalHeadquarters) }

func testRefusalHeadquarters(t *testing.T) {
	all := start(t, spec{name: "hq-a", group: "hq", fake: true, harbor: true, webhooks: true}, spec{name: "gd-a", group: "hq/gd"})
	hq, img := all["hq-a"], image(1<<10, 1)
	hq.faulty.Turn(func(k *harbortest.Knobs) { k.ArtifactRight = true })
	hq.refusePulls(img.Manifest.Digest)
	hq.push(liveRef, img)
	time.Sleep(20 * time.Minute)
	hq.waitSiteState("hq-a", "syncing", "is not published", forbids)
	hq.waitDoctorCheck("pushes", "warn", liveRef, "scan, sign or fix")
	must(t, all["gd-a"].checkGone(liveRef))
	if n := hq.countEvents("Failed"); n > 0 {
		t.Errorf("there are %d warnings of failures", n)
	}
	hq.refusePulls()
	all["gd-a"].waitServes(liveRef, img.Manifest.Digest)
	hq.waitSiteState("hq-a", "synced")
}

// attestationOf returns the ref that cosign gives to the attestation of an image in prod/web.
func attestationOf(digest string) string { return "prod/web:" + catalog.SignatureTags(digest)[1] }

// TestRefusal_Attachments: nobody signs or scans an attestation or an SBOM, so the rules of a project refuse them. That is
// no problem of the site, or of the image's rollout.
func TestRefusal_Attachments(t *testing.T) {
	for _, right := range []bool{true, false} {
		t.Run(fmt.Sprint("artifact right ", right), func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				hq, gd, all := withPullRules(t, spec{name: "sz-a", group: "hq/gd/sz"})
				gd.faulty.Turn(func(k *harbortest.Knobs) { k.ArtifactRight = right })
				hq.setStagedPolicy()
				img, attestation := image(1<<10, 1), image(100, 2)
				sbom := registrytest.NewArtifact("application/spdx+json", "sbom", &img.Manifest)
				gd.refusePulls(attestation.Manifest.Digest, hq.pushByDigest("prod/web", sbom))
				digest := hq.push(liveRef, img)
				ref := attestationOf(digest)
				hq.waitDeliveredEverywhere(ref, hq.push(ref, attestation))
				hq.promote(liveRef+"@"+digest, "", oneWave).waitPhase("succeeded", 1)
				all["sz-a"].waitServes(liveRef, digest)
				time.Sleep(time.Minute)
				hq.waitSiteState("gd-a", "synced")
				hq.waitDeliveredEverywhere(ref, attestation.Manifest.Digest)
				if found := hq.differences(&adminv1.VerifyRequest{Site: "gd-a", Deep: true}); len(found) > 0 {
					t.Errorf("verify finds %v", found)
				}
			})
		})
	}
}

// TestRefusal_AttestationAtHeadquarters: an attestation that headquarters can't read does not delay its image's rollout.
func TestRefusal_AttestationAtHeadquarters(t *testing.T) {
	for name, c := range map[string]struct{ published, right bool }{
		"new": {false, true}, "published": {true, true}, "published, without the artifact right": {true, false},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				all := start(t, spec{name: "hq-a", group: "hq", fake: true, harbor: true, webhooks: true, extra: "sweep: {interval: 20s}\n"},
					spec{name: "gd-a", group: "hq/gd"})
				hq, attestation := all["hq-a"], image(100, 2)
				hq.faulty.Turn(func(k *harbortest.Knobs) { k.ArtifactRight = c.right })
				hq.refusePulls()
				hq.setStagedPolicy()
				digest := hq.push(liveRef, image(1<<10, 1))
				ref := attestationOf(digest)
				if c.published {
					hq.waitDeliveredEverywhere(ref, hq.push(ref, attestation))
				}
				hq.refusePulls(attestation.Manifest.Digest)
				hq.push(ref, attestation)
				time.Sleep(time.Minute)
				hq.promote(liveRef+"@"+digest, "", oneWave).waitPhase("succeeded", 1)
				hq.refusePulls()
				hq.waitDeliveredEverywhere(ref, attestation.Manifest.Digest)
			})
		})
	}
}

// TestRefusal_ScannedAgain: Harbor starts a scan a moment after the tag has moved, and refuses the image from then on.
// Neither a promotion nor a rollback ends before that scan does.
func TestRefusal_ScannedAgain(t *testing.T) { inWorld(t, testRefusalScannedAgain) }

func testRefusalScannedAgain(t *testing.T) {
	hq := start(t, spec{name: "hq-a", group: "hq", fake: true, harbor: true, webhooks: true})["hq-a"]
	refuse := func(digests ...string) {
		hq.faulty.SetProject("prod", harbortest.Project{
			Vulnerable: digests, Metadata: map[string]string{"prevent_vul": "true", "auto_scan": "true"}})
	}
	refuse()
	one, two := hq.pushBuilds("prod/web", "1"), hq.pushBuilds("prod/web", "2")
	hq.promote("prod/web:1", "live", oneWave).waitEnded(catalog.RolloutSucceeded)

	var p startedRollout
	waitsForScan := func(digest, phase string, move func()) {
		t.Helper()
		remove := hq.faulty.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
			if r.Method == http.MethodPut && strings.HasSuffix(r.URL.Path, "/manifests/live") {
				time.AfterFunc(time.Second, func() { refuse(digest) })
			}
			return false
		}})
		defer remove()
		hq.faulty.AddFault(harbortest.Fault{Status: http.StatusOK, ContentType: "application/json",
			Body:  `{"scan_overview": {"report": {"scan_status": "Running"}}}`,
			Match: func(r *http.Request) bool { return r.URL.Query().Get("with_scan_overview") == "true" }})
		move()
		hq.requireTagStays(liveRef, digest)
		if r := p.waitUntil("it is listed", func(*catalogv1.Rollout) error { return nil }); catalog.Ended(r) {
			t.Fatalf("the rollout has ended as %s, although Harbor refuses its image", r.GetPhase())
		}
		refuse()
		p.waitEnded(phase)
	}
	waitsForScan(two, catalog.RolloutSucceeded, func() { p = hq.promote("prod/web:2", "live", oneWave) })
	waitsForScan(one, catalog.RolloutRolledBack, func() { p.steer("rollback") })
}

// TestRefusal_ScansOfHolds: doctor names the option by which the end of a hold would make Harbor refuse a live image.
func TestRefusal_ScansOfHolds(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq := start(t, spec{name: "hq-a", group: "hq", fake: true, harbor: true, webhooks: true})["hq-a"]
		hq.faulty.SetProject("prod", harbortest.Project{Metadata: map[string]string{"prevent_vul": "true"}})
		hq.faulty.SetProject("fanout", harbortest.Project{Metadata: map[string]string{"auto_scan": "true"}})
		hq.pushBuilds("prod/web", "1")
		hq.promote("prod/web:1", "live", oneWave).waitEnded(catalog.RolloutSucceeded)
		hq.waitDoctorCheck("registry: scans of holds", "warn", "when a hold ends")
	})
}
