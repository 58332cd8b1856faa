package agent

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// A tag that a wipe has taken is no deletion, whatever happens before it is back.
func TestWipe_IsNoDeletion(t *testing.T) {
	for name, before := range map[string]func(a *site, digest string){
		"a push is dated in the future": func(a *site, digest string) {
			a.host.SetClock(time.Hour)
			resp, err := a.http.Post("http://"+a.host.Addr(7402)+"/hooks/distribution", "application/json", strings.NewReader(
				`{"events": [{"action": "push", "target": {"mediaType": "`+registry.MediaTypeOCIManifest+`",
				"digest": "`+digest+`", "repository": "app/web", "tag": "1"}}]}`))
			must(a.t, err)
			must(a.t, resp.Body.Close())
			a.host.SetClock(0)
		},
		"the registry refuses the tag at first": func(a *site, _ string) {
			a.faulty.AddFault(harbortest.Fault{Times: 1, Status: http.StatusForbidden, Match: func(r *http.Request) bool {
				time.Sleep(time.Millisecond) // so that the put is later than the loss
				return r.Method == http.MethodPut && strings.HasSuffix(r.URL.Path, "/app/web/manifests/1")
			}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				sites := start(t, spec{name: "a", group: "hq", fake: true, extra: quickSweeps + "publish: {deletes: propagate}\n"},
					spec{name: "p", group: "hq/p"})
				a := sites["a"]
				digest := a.push("app/web:1", image(100, 1))
				a.waitDeliveredEverywhere("app/web:1", digest)
				time.Sleep(15 * time.Second) // the marker is raised
				before(a, digest)
				a.faulty.Wipe()
				a.waitServes("app/web:1", digest)
				a.waitRecordState("app/web:1", "live")
			})
		})
	}
}

// Somebody else puts a tag back after a wipe, such as a client or a member that shares the registry. Its later deletion counts.
func TestWipe_TagThatWasPushedAgainCanBeDeleted(t *testing.T) {
	for name, delay := range map[string]time.Duration{"before the loss is noticed": 0, "after it": time.Minute} {
		subtestInWorld(t, name, func(t *testing.T) {
			const ref = "app/web:1"
			hq := start(t, spec{name: "hq-a", group: "hq", fake: true, extra: quickSweeps + "publish: {deletes: propagate}\n"})["hq-a"]
			img := image(100, 1)
			digest := hq.push(ref, img)
			hq.waitDeliveredEverywhere(ref, digest)
			time.Sleep(15 * time.Second) // the marker is raised
			hq.faulty.Wipe()
			time.Sleep(delay)
			hq.push(ref, img)
			hq.notify("app/web", "1", digest)
			time.Sleep(time.Minute)

			hq.deleteByRetention(ref)
			hq.waitRecordState(ref, "deleted")
		})
	}
}
