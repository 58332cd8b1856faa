package agent

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// signedIndex is an index with one platform. Both have a signature with a tag, and the index has a referrer.
type signedIndex struct {
	digest     string
	parts      []registrytest.Image
	referrer   string
	signatures map[string]string // by tag
}

// withSigned starts two Harbors that accept deletions, and delivers a signed index to heldRef.
func withSigned(t *testing.T, atHQ string) (hq, gd *site, x signedIndex) {
	const both = "sweep: {interval: 20s}\nholds: {staged: private, duration: 20m}\n"
	all := start(t, spec{name: "hq", group: "hq", fake: true, harbor: true, webhooks: true, extra: both + atHQ},
		spec{name: "gd", group: "hq/gd", fake: true, harbor: true, extra: both + "drift: {deleted: accept}\n"})
	hq, gd = all["hq"], all["gd"]
	hq.faulty.SetProject("prod", harbortest.Project{})
	platform := image(1000, 1)
	index := registrytest.Image{Manifest: registrytest.NewIndex(platform.Manifest)}
	referrer := registrytest.NewArtifact("application/x.signature", "signed", &index.Manifest)
	x = signedIndex{digest: index.Manifest.Digest, parts: []registrytest.Image{platform, index, referrer},
		referrer: referrer.Manifest.Digest, signatures: map[string]string{}}
	for _, img := range x.parts {
		hq.push(heldRepo+":"+img.Manifest.Digest, img)
	}
	hq.waitDeliveredEverywhere(heldRef, hq.push(heldRef, index))
	for _, signed := range x.parts[:2] {
		signature, tag := image(100, 1), catalog.SignatureTags(signed.Manifest.Digest)[0]
		x.parts, x.signatures[tag] = append(x.parts, signature), hq.push(heldRepo+":"+tag, signature)
		hq.waitDeliveredEverywhere(heldRepo+":"+tag, x.signatures[tag])
	}
	return hq, gd, x
}

// collectAt deletes the index with its accessories, as Harbor's garbage collection does.
func (x signedIndex) collectAt(sites ...*site) {
	for _, s := range sites {
		for _, img := range x.parts {
			s.collectImage(img)
		}
	}
}

// returns checks that an action brings the index back to some sites, and that its signatures are there before its tag.
func (x signedIndex) returns(t *testing.T, action func(), sites ...*site) {
	t.Helper()
	for _, s := range sites {
		s.faulty.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
			if r.Method != http.MethodPut || !strings.HasSuffix(r.URL.Path, heldRepo+"/manifests/stable") {
				return false
			}
			for tag, digest := range x.signatures {
				if s.faulty.Tag(heldRepo, tag) != digest {
					t.Errorf("the tag moves at %s without the signature %s", s.name, tag)
				}
			}
			if _, ok := s.faulty.Content(heldRepo, x.referrer); !ok {
				t.Errorf("the tag moves at %s without the referrer", s.name)
			}
			return false
		}})
	}
	action()
	for _, s := range sites {
		eventually(t, "the image returns to "+s.name, func() error { return checkContains(s.faulty.Tag(heldRepo, "stable"), x.digest) })
	}
	for tag, digest := range x.signatures {
		sites[0].waitDeliveredEverywhere(heldRepo+":"+tag, digest)
	}
}

// Both registries collect the previous image of a rollout with its signatures. A rollback brings all of it back from
// the holds.
func TestSignatures_Rollback(t *testing.T) {
	for _, deletes := range []string{"ignore", "propagate"} {
		t.Run(deletes, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				hq, gd, x := withSigned(t, "publish: {deletes: "+deletes+"}\n")
				hq.setStagedPolicy()
				p := hq.promote(heldRepo+":2@"+hq.push(heldRepo+":2", image(1000, 1)), "stable", `{name: all, groups: ["**"]}`)
				p.waitPhase("succeeded", 1)
				x.collectAt(hq, gd)
				time.Sleep(3 * time.Minute)
				taken := receivedBytes(hq, gd)
				x.returns(t, func() { p.steer("rollback") }, hq, gd)
				if got := receivedBytes(hq, gd) - taken; got > 0 {
					t.Errorf("%v bytes of blobs were taken for a rollback", got)
				}
			})
		})
	}
}

func TestSignatures_Undo(t *testing.T) {
	for name, c := range map[string]struct {
		deletes   string
		unpublish bool // else the image is deleted in the registry of headquarters
	}{"unpublished": {"ignore", true}, "expired": {"ignore", false}, "propagated": {"propagate", false}} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				hq, gd, x := withSigned(t, "publish: {deletes: "+c.deletes+"}\n")
				if c.unpublish {
					hq.unpublish(heldRef)
					eventually(t, "it is deleted", func() error { return gd.checkGone(heldRef) })
					x.collectAt(gd)
				}
				x.collectAt(hq)
				time.Sleep(3 * time.Minute)
				x.returns(t, func() {
					_, err := hq.admin.Undo(t.Context(), &adminv1.UndoRequest{Ref: heldRef})
					must(t, err)
				}, hq, gd)
				eventually(t, "the holds end", func() error {
					for _, digest := range x.signatures {
						if hold := local.HoldRef(registry.HeldRepository, heldRepo, digest); gd.checkGone(hold.String()) != nil {
							return fmt.Errorf("%s is still there", hold)
						}
					}
					return nil
				})
			})
		})
	}
}

// Retention deletes an image with its referrer, and leaves the blobs. The tag that is put back has its referrer.
func TestSignatures_Repair(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		all := start(t, spec{name: "hq", group: "hq"},
			spec{name: "gd", group: "hq/gd", fake: true, harbor: true, extra: "sweep: {interval: 20s}\n"})
		hq, gd, img := all["hq"], all["gd"], image(1000, 1)
		referrer := registrytest.NewArtifact("application/x.signature", "signed", &img.Manifest)
		hq.push(heldRepo+":"+referrer.Manifest.Digest, referrer)
		hq.waitDeliveredEverywhere(heldRef, hq.push(heldRef, img))
		signedIndex{digest: img.Manifest.Digest, referrer: referrer.Manifest.Digest}.returns(t, func() {
			gd.faulty.RemoveManifest(heldRepo, referrer.Manifest.Digest)
			gd.faulty.RemoveManifest(heldRepo, img.Manifest.Digest)
		}, gd)
	})
}

// A push does not wait for a signature that the site never had. But it does not count as delivered without it.
func TestSignatures_NeverDelivered(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, gd, _ := withPullRules(t)
		img := image(1000, 1)
		tag := catalog.SignatureTags(img.Manifest.Digest)[0]
		gd.rejectTag(tag)
		hq.waitDeliveredEverywhere(liveRef, hq.push(liveRef, img))
		hq.push("prod/web:"+tag, image(100, 2))
		hq.waitRefStatus("prod/web:"+tag, "gd-a", inState("failed"))
		gd.waitServes("prod/web:other", hq.push("prod/web:other", img))
		hq.waitRefStatus("prod/web:other", "gd-a", inState("failed", "its signature "+tag))
	})
}

// A tag waits for a signature that can't be put back, and the reason names it.
func TestSignatures_NotPutBack(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, gd, x := withSigned(t, "")
		tag := catalog.SignatureTags(x.digest)[0]
		gd.rejectTag(tag)
		gd.faulty.RemoveManifest(heldRepo, x.signatures[tag])
		time.Sleep(time.Minute)
		hq.push(heldRepo+":other", x.parts[1])
		hq.waitRefStatus(heldRepo+":other", "gd", inState("failed"))
		hq.requireWhy(heldRepo+":other", "gd", "its signature "+tag, "unknown media type")
	})
}
