package agent

import (
	"errors"
	"fmt"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/view"
)

// releaseTwice promotes two images to prod/web:live, and returns the second one.
func releaseTwice(hq *site) (last startedRollout, digest string) {
	hq.setStagedPolicy()
	for _, ref := range []string{"prod/web:v1", "prod/web:v2"} {
		digest = hq.push(ref, image(100, 1))
		last = hq.promote(ref+"@"+digest, "live", `{name: all, groups: ["**"]}`)
		last.waitPhase("succeeded", 1)
	}
	return last, digest
}

// leftoverIs wants a site that does not follow a tag, and shows a digest by it.
func leftoverIs(digest string) func(view.Site) error {
	return func(w view.Site) error {
		if w.Digest != digest {
			return fmt.Errorf("it does not show %q", digest)
		}
		return inState("unsubscribed")(w)
	}
}

func removeLeftovers(at *site, group string, repositories ...string) error {
	_, err := at.admin.AllowDeletions(at.t.Context(), &adminv1.AllowDeletionsRequest{Group: group, Refs: repositories})
	return err
}

func TestLeftovers_DroppedRepository(t *testing.T) {
	for name, drop := range map[string]func(hq *site){
		"repositories": func(hq *site) { hq.applyGroups(false, "{groups: [hq/sz], subscribe: {repositories: ['app/**']}}") },
		"exclude": func(hq *site) {
			hq.applyGroups(false, "{groups: [hq/sz], subscribe: {exclude: ['prod/**', 'tools/**']}}")
		},
		"grant": func(hq *site) {
			_, err := hq.admin.SetAccess(hq.t.Context(), &adminv1.SetAccessRequest{Access: &catalogv1.Access{
				Grants: []*catalogv1.Grant{{Groups: []string{"hq/sz"}, Repositories: []string{"app/**"}}}}})
			must(hq.t, err)
		},
	} {
		t.Run(name, func(t *testing.T) { inWorld(t, func(t *testing.T) { testDroppedRepository(t, drop) }) })
	}
}

func testDroppedRepository(t *testing.T, drop func(hq *site)) {
	sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "a", group: "hq/sz"}, spec{name: "b", group: "hq/sz", fake: true})
	hq, a, b := sites["hq"], sites["a"], sites["b"]
	had := map[string]string{}
	for _, ref := range []string{"app/web:1", "tools/agent:latest", "tools/agent:1", "tools/agent:2"} {
		had[ref] = hq.push(ref, image(100, 1))
		hq.waitDeliveredEverywhere(ref, had[ref])
	}
	release, bad := releaseTwice(hq)
	drop(hq)
	hq.waitRefStatus("prod/web:live", "a", leftoverIs(bad))

	release.steer("rollback")
	release.waitGroupPhase("hq/sz", "failed", "still serves the release as prod/web:live")
	release.waitEnded("rolled-back")
	hq.waitRefStatus("prod/web:live", "a", leftoverIs(bad))
	hq.requireWhy("prod/web:live", "a", "still serves", "deletions allow --group hq/sz prod/web")
	hq.purge("tools/agent:latest")
	hq.waitRefStatus("tools/agent:latest", "b", purgeIs(view.PurgeRefused, "still serves"))
	hq.requireWhy("tools/agent:latest", "b", "is purged, but still at b")
	for rec := range a.agent.Node.Catalog().Records() {
		if rec.GetRepository() != "app/web" {
			t.Errorf("the city has the record %v", rec)
		}
	}

	a.kill()
	a.start()
	b.deleteTag("tools/agent:1")
	time.Sleep(10 * time.Minute)
	hq.waitRefStatus("tools/agent:1", "b", leftoverIs(""))
	hq.waitRefStatus("tools/agent:1", "a", leftoverIs(had["tools/agent:1"]))
	own := b.push("tools/agent:2", image(100, 1))

	must(t, checkContains(fmt.Sprint(removeLeftovers(hq, "hq/sz", "app/web")), "nothing was removed"))
	hq.freezeGroup("hq/sz", time.Hour)
	must(t, checkContains(fmt.Sprint(removeLeftovers(hq, "hq/sz", "**")), "frozen"))
	b.waitServes("prod/web:live", bad)
	a.waitServes("prod/web:live", bad)
	hq.freezeGroup("hq/sz", 0)
	must(t, removeLeftovers(hq, "hq/sz", "**"))
	for _, s := range []*site{a, b} {
		must(t, errors.Join(s.checkGone("prod/web:live"), s.checkGone("tools/agent:latest")))
		s.waitServes("app/web:1", had["app/web:1"])
	}
	// The purged image has lost its tag, but can still be pulled by its digest.
	hq.waitRefStatus("tools/agent:latest", "a", purgeIs(view.PurgeRefused, "registry still has"))
	b.waitServes("tools/agent:2", own)
	release.waitGroupPhase("hq/sz", "rolled-back")
}

// A member that is away while its group drops a repository can't say what it still has.
func TestLeftovers_MemberIsAway(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "a", group: "hq/sz"}, spec{name: "b", group: "hq/sz"},
			spec{name: "c", group: "hq/sz"})
		hq, c := sites["hq"], sites["c"]
		leaked, good := hq.push("tools/agent:1", image(100, 1)), hq.push("tools/agent:2", image(100, 1))
		hq.waitDeliveredEverywhere("tools/agent:1", leaked)
		hq.waitDeliveredEverywhere("tools/agent:2", good)
		c.kill()
		hq.applyGroups(false, "{groups: [hq/sz], subscribe: {exclude: ['tools/**']}}")
		hq.waitRefStatus("tools/agent:1", "a", leftoverIs(leaked))
		hq.purge("tools/agent:1")
		hq.waitRefStatus("tools/agent:1", "c", purgeIs(view.PurgeWaits))
		must(t, checkContains(fmt.Sprint(removeLeftovers(hq, "hq/sz", "tools/agent")), "tags may stay at c"))
		c.start()
		hq.waitRefStatus("tools/agent:1", "c", purgeIs(view.PurgeRefused))

		hq.applyGroups(false)
		c.waitManifestsGone("tools/agent", leaked)
		sites["a"].waitServes("tools/agent:2", good)
	})
}

// A frozen group keeps a tag that subscribe.tags or subscribe.keep leaves out.
func TestLeftovers_UnkeptTag(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "a", group: "hq/sz"})
		hq, a := sites["hq"], sites["a"]
		old := hq.push("app/web:1", image(100, 1))
		a.waitServes("app/web:1", old)
		release, bad := releaseTwice(hq)
		a.waitServes("app/web:2", hq.push("app/web:2", image(100, 1)))
		hq.freezeGroup("hq/sz", time.Hour)
		hq.applyGroups(true, "{groups: [hq/sz], subscribe: {keep: 1, tags: {exclude: [live]}}}")
		hq.waitRefStatus("prod/web:live", "a", inState("unsubscribed"))

		hq.purge("app/web:1")
		a.waitManifestsGone("app/web", old)
		release.steer("rollback")
		release.waitGroupPhase("hq/sz", "offline", "frozen")
		hq.waitRefStatus("prod/web:live", "a", leftoverIs(bad))
		hq.freezeGroup("hq/sz", 0)
		release.waitGroupPhase("hq/sz", "rolled-back")
		must(t, a.checkGone("prod/web:live"))
	})
}

// One member of a group gets a release after a cutover, which is then undone.
func TestLeftovers_ShadowMode(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "a", group: "hq/sz"},
			spec{name: "b", group: "hq/sz", fake: true, extra: "mode: shadow\n"})
		hq, b := sites["hq"], sites["b"]
		takeOver := func(req *adminv1.TakeOverRequest) {
			_, err := hq.admin.TakeOver(t.Context(), req)
			must(t, err)
			eventually(t, "the site knows of the cutover", func() error {
				if b.agent.desired.Shadows("prod/web") != req.GetUndo() {
					return errors.New("it does not")
				}
				return nil
			})
		}
		takeOver(&adminv1.TakeOverRequest{Rule: "r", Sites: []string{"b"}, Repositories: []string{"prod/**"}})
		release, bad := releaseTwice(hq)
		b.waitServes("prod/web:live", bad)
		takeOver(&adminv1.TakeOverRequest{Rule: "r", Undo: true})
		release.steer("rollback")
		release.waitGroupPhase("hq/sz", "failed", "b still serves the release", "shadow mode")
		release.waitEnded("rolled-back")
	})
}

// A city that is switched off delays no purge and no rollback of what it never had, also when its reports are lost.
func TestLeftovers_OfflineCity(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"},
			spec{name: "never", group: "hq/never", extra: "subscribe: {repositories: ['prod/**'], tags: {exclude: [live]}}\n"},
			spec{name: "once", group: "hq/once", extra: "subscribe: {repositories: ['prod/**', 'tools/**']}\n"})
		hq := sites["hq"]
		hq.push("other/app:1", image(100, 1))
		leaked := hq.push("tools/agent:1", image(100, 1))
		sites["once"].waitServes("tools/agent:1", leaked)
		release, _ := releaseTwice(hq)
		hq.applyGroups(false, "{groups: [hq/once], subscribe: {exclude: ['tools/**']}}")
		hq.waitRefStatus("tools/agent:1", "once", leftoverIs(leaked))
		time.Sleep(time.Minute)
		sites["never"].kill()
		sites["once"].kill()
		hq.kill()
		hq.start()

		hq.purge("tools/agent:1")
		hq.purge("other/app:1")
		hq.waitRefStatus("other/app:1", "once", leftoverIs(""))
		hq.waitRefStatus("tools/agent:1", "never", leftoverIs(""))
		hq.waitRefStatus("tools/agent:1", "once", purgeIs(view.PurgeWaits))
		release.steer("rollback")
		release.waitGroupPhase("hq/never", "rolled-back")
	})
}

// The purge of one tag leaves an image that another tag has. That stays so when a city drops the repository.
func TestLeftovers_OutlastThePurgeOfAnotherTag(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "a", group: "hq/sz"})
		hq, a, img := sites["hq"], sites["a"], image(100, 1)
		for _, ref := range []string{"tools/agent:1", "tools/agent:live"} {
			hq.waitDeliveredEverywhere(ref, hq.push(ref, img))
		}
		hq.purge("tools/agent:1")
		hq.waitRefStatus("tools/agent:1", "a", purgeIs(view.PurgeKept))
		hq.applyGroups(false, "{groups: [hq/sz], subscribe: {exclude: ['tools/**']}}")
		time.Sleep(6 * time.Minute)
		a.waitServes("tools/agent:live", img.Manifest.Digest)

		hq.purge("tools/agent:live")
		hq.waitRefStatus("tools/agent:live", "a", purgeIs(view.PurgeRefused, "still serves"))
	})
}
