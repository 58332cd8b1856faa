package agent

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

// With publish.deletes: propagate, a tag that is deleted at headquarters is deleted everywhere, and so is a signature
// of cosign. With ignore, they stay elsewhere. A deleted referrer always stays elsewhere, and is not restored.
func TestDeletedAtHeadquarters(t *testing.T) {
	t.Parallel()
	for _, policy := range []string{"propagate", "ignore"} {
		subtestInWorld(t, policy, func(t *testing.T) { testDeletedAtHeadquarters(t, policy) })
	}
}

func testDeletedAtHeadquarters(t *testing.T, policy string) {
	const repo = "app/web"
	all := start(t, spec{name: "hq-a", group: "hq", extra: "publish: {deletes: " + policy + "}\nsweep: {interval: 2s}\n"},
		spec{name: "gd-a", group: "hq/gd"})
	hq, gd, img := all["hq-a"], all["gd-a"], image(1<<10, 1)
	digest := hq.push("app/web:1", img)
	stays, goes := hq.sign(repo, img.Manifest, "stays"), hq.sign(repo, img.Manifest, "goes")
	gd.waitReferrers(repo, img.Manifest, stays, goes)
	for ref, content := range map[string]registrytest.Image{"app/web:2": img, "app/web:" + catalog.SignatureTags(digest)[0]: image(1<<10, 1)} {
		hq.waitDeliveredEverywhere(ref, hq.push(ref, content))
		if hq.deleteTag(ref); policy == "propagate" {
			gd.waitGone(ref)
		} else {
			hq.waitRefStatus(ref, "hq-a", inState("expired", "headquarters has deleted"))
			gd.waitServes(ref, content.Manifest.Digest)
		}
		must(t, hq.checkGone(ref))
	}

	must(t, hq.registry.DeleteManifest(t.Context(), repo, goes.Digest))
	hq.overwriteReferrers(repo, img.Manifest)
	hq.waitEvents(goes.Digest)
	hq.waitReferrers(repo, img.Manifest, stays)
	gd.waitReferrers(repo, img.Manifest, stays, goes)
	must(t, hq.checkGone(repo+":"+goes.Digest))

	hq.waitServes("app/web:1", digest)
	gd.waitServes("app/web:1", digest)
	gd.waitServes("app/web:2", hq.push("app/web:2", img))
}

// The agent loses its store while a deletion waits for the end of its grace period.
func TestDeletedAtHeadquarters_StoreIsLost(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		all := start(t, spec{name: "hq-a", group: "hq", own: true, supervised: true, extra: "publish: {deletes: propagate}\n"},
			spec{name: "gd-a", group: "hq/gd"})
		hq, gd := all["hq-a"], all["gd-a"]
		pushAndWait(hq, "app/web:1", gd)
		hq.deleteTag("app/web:1")
		time.Sleep(catalog.DeletionGrace / 2)
		hq.kill()
		hq.damageFile("store/meta.db", "zeros")
		hq.start()
		gd.waitGone("app/web:1")
		must(t, hq.checkGone("app/web:1"))
	})
}

// A registry is wiped while a sweep asks for its marker, and notifications about its tags arrive before the answer. That
// is no deletion.
func TestLossNoticedByAnother(t *testing.T) { inWorld(t, testLossNoticedByAnother) }

func testLossNoticedByAnother(t *testing.T) {
	const policy, tags = "sweep: {interval: 1s}\npublish: {deletes: propagate}\n", 4
	all := start(t, spec{name: "hq-a", group: "hq", fake: true, extra: policy}, spec{name: "hq-b", group: "hq", extra: policy})
	a := all["hq-a"]
	for i := range tags {
		ref := fmt.Sprint("app/web:", i)
		a.waitDeliveredEverywhere(ref, all["hq-b"].push(ref, image(1<<10, 1)))
	}
	until(t, "hq-a has a marker", func() bool { return a.faulty.Tag(registry.MarkerRepository, registry.MarkerTag(a.name)) != "" })
	var asking, wiped atomic.Bool
	var looks atomic.Int64
	looked := make(chan struct{})
	a.faulty.AddFault(harbortest.Fault{Match: func(r *http.Request) bool {
		switch {
		case strings.Contains(r.URL.Path, "/fanout/marker/manifests/") && r.Method != http.MethodPut:
			asking.Store(true)
			select {
			case <-looked:
			case <-t.Context().Done():
			}
		case wiped.Load() && harbortest.On(http.MethodHead, "/app/web/manifests/")(r) && looks.Add(1) == tags:
			close(looked)
		}
		return false
	}})
	until(t, "a sweep asks for the marker", asking.Load)
	had := a.faulty.Tags()
	for ref, digest := range had {
		a.faulty.RemoveManifest(refOf(ref).Repository, digest)
	}
	wiped.Store(true)
	for i := range tags {
		sendNotification(t, a.agent, "delete", "app/web", fmt.Sprint(i), "")
	}
	until(t, "the agent has asked for the tags", func() bool { return looks.Load() >= tags })
	for i := range tags {
		ref := fmt.Sprint("app/web:", i)
		a.waitServes(ref, had[ref])
	}
	if a.countEvents("Unpublished") > 0 {
		t.Error("what was wiped counts as deleted")
	}
}
