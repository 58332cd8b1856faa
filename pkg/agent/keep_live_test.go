package agent

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestKeep_OnlyWhatHasArrivedCounts: the old images and their signatures outlast a shut link and a restart, and then leave
// one by one.
func TestKeep_OnlyWhatHasArrivedCounts(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city := startKeepingCity(t, 3)
		signature := "app/web:" + catalog.SignatureTags(hq.pushBuilds("app/web", "1.0"))[0]
		signed := hq.push(signature, image(100, 1))
		city.waitServes("app/web:1.2", hq.pushBuilds("app/web", "1.1", "1.2"))
		city.waitServes(signature, signed)

		hq.stopLink("hq/gd/sz")
		for _, tag := range []string{"2.0", "2.1", "2.2"} {
			hq.push("app/web:"+tag, image(200<<10, 1))
		}
		city.requireSettledTags("app/web", "1.0 1.1 1.2")
		city.kill()
		city.start()
		city.requireSettledTags("app/web", "1.0 1.1 1.2")
		city.waitServes(signature, signed)

		hq.applyBudget("{groups: [hq/gd/sz], link: [{rate: 200kbps}]}")
		until(t, "the new images have replaced the old ones", func() bool {
			tags := city.releaseTags("app/web")
			if len(tags) < 3 {
				t.Fatalf("the city has only %v", tags)
			}
			return strings.Join(tags, " ") == "2.0 2.1 2.2"
		})
		city.waitGone(signature)
	})
}

// TestKeep_RefusedImageReplacesNothing: a Harbor has the new image, but serves it only after its scan.
func TestKeep_RefusedImageReplacesNothing(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"},
			spec{name: "sz", group: "hq/sz", fake: true, harbor: true, extra: "subscribe: {keep: 1}\n"})
		hq, city := sites["hq"], sites["sz"]
		old := hq.pushBuilds("prod/web", "1")
		city.waitServes("prod/web:1", old)
		next := image(100, 1)
		city.refusePulls(next.Manifest.Digest)
		hq.push("prod/web:2", next)
		city.requireTagStays("prod/web:1", old)
		city.refusePulls()
		time.Sleep(15 * time.Minute)
		city.waitGone("prod/web:1")
	})
}

// TestKeep_ChannelStays, however many builds and promotions follow. A new city gets it, too.
func TestKeep_ChannelStays(t *testing.T) {
	for repo, want := range map[string]string{"app/web": "1.0 1.3 1.4 live", "prod/web": "1.3 1.4 live"} {
		t.Run(repo, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				hq, city := startKeepingCity(t, 2)
				hq.setStagedPolicy()
				live := hq.pushBuilds(repo, "1.0")
				hq.promote(repo+":1.0@"+live, "live", everywhere).waitPhase("succeeded", 1)
				for _, tag := range []string{"1.1", "1.2", "1.3", "1.4"} {
					hq.promote(repo+":"+tag+"@"+hq.pushBuilds(repo, tag), "", everywhere).waitPhase("succeeded", 1)
				}
				city.requireSettledTags(repo, want)
				city.requireIntact(repo, live)
				hq.waitRefStatus(repo+":live", "sz", inState("delivered"))

				city.kill()
				hq.pushBuilds(repo, "1.5")
				hq.waitRefStatus(repo+":live", "sz", inState("delivered"))
				must(t, os.RemoveAll(city.dataPath("")))
				city.start()
				city.waitServes(repo+":live", live)
			})
		})
	}
}

// TestKeep_VersionsComeAndGo: only the last two promoted versions stay, and another promotion brings an earlier one back.
func TestKeep_VersionsComeAndGo(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city := startKeepingCity(t, 1)
		for _, version := range []string{"v1", "v2", "3fa9c1e", "v3"} {
			hq.promote("app/web:test@"+hq.pushBuilds("app/web", "test"), version, everywhere).waitPhase("succeeded", 1)
		}
		hq.pushBuilds("app/web", "test")
		city.requireSettledTags("app/web", "3fa9c1e test v3")

		again := hq.promote("app/web:v1", "", everywhere)
		again.waitPhase("succeeded", 1)
		if city.checkGone("app/web:v1") == nil {
			t.Error("the rollout has succeeded, and the city lacks its tag")
		}
		city.requireSettledTags("app/web", "test v1 v3")
		if third := hq.promote("app/web:v1", "", everywhere); third != again {
			t.Error("the promotion of a live tag has started a rollout")
		}
	})
}

// TestKeep_PinSparesTags: a pin keeps the tags of its image, and brings them back. They still follow headquarters.
func TestKeep_PinSparesTags(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, city := startKeepingCity(t, 1)
		running := image(100, 1)
		for _, tag := range []string{"1.0", "moves", "goes"} {
			hq.push("app/web:"+tag, running)
		}
		hq.pushBuilds("app/web", "1.1")
		city.requireSettledTags("app/web", "1.1")

		pin := "app/web@" + running.Manifest.Digest
		_, err := hq.publish(&adminv1.PublishRequest{Ref: pin})
		must(t, err)
		hq.pushBuilds("app/web", "1.2")
		city.requireSettledTags("app/web", "1.0 1.2 goes moves")

		hq.unpublish("app/web:goes")
		city.waitServes("app/web:moves", hq.pushBuilds("app/web", "moves"))
		city.requireSettledTags("app/web", "1.0 moves")
		hq.unpublish(pin)
		city.requireSettledTags("app/web", "moves")
	})
}

// TestKeep_OnlyOwnReleasesReplaceAVersion: promotions for other groups don't, and neither do those that were rolled back.
// That holds after all of them have settled, and when headquarters' retention has deleted the version.
func TestKeep_OnlyOwnReleasesReplaceAVersion(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq", own: true, extra: "holds: {duration: 1m}\n"},
			spec{name: "sz", group: "hq/sz", extra: "subscribe: {keep: 1}\n"})
		hq, city := sites["hq"], sites["sz"]
		hq.waitSiteState("sz", "synced")
		release := func(tag, wave string) startedRollout {
			r := hq.promote("app/web:"+tag+"@"+hq.pushBuilds("app/web", tag), "", wave)
			r.waitPhase("succeeded", 1)
			return r
		}
		release("1.0", "{name: cities, groups: [hq/sz]}")
		for _, tag := range []string{"1.1", "1.2"} {
			release(tag+"-rc", "{name: lab, groups: [hq]}")
			bad := release(tag, everywhere)
			bad.steer("rollback")
			bad.waitEnded("rolled-back")
		}
		hq.pushBuilds("app/web", "test")
		city.requireSettledTags("app/web", "1.0 test")

		release("1.3-rc", "{name: lab, groups: [hq]}") // the others settle now at the latest
		hq.deleteTag("app/web:1.0")
		city.requireSettledTags("app/web", "1.0 1.3-rc")
		city.kill()
		must(t, os.RemoveAll(city.dataPath("")))
		city.start()
		city.requireSettledTags("app/web", "1.0 1.3-rc")
	})
}

// TestPropagate_LiveReleaseWaits: a retention rule at headquarters deletes old versions everywhere, but a person decides
// about the live ones, the one before them, and their signatures.
func TestPropagate_LiveReleaseWaits(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq", extra: "publish: {deletes: propagate}\nsweep: {interval: 20s}\n"},
			spec{name: "sz", group: "hq/sz"})
		hq, city := sites["hq"], sites["sz"]
		hq.waitSiteState("sz", "synced")
		hq.setStagedPolicy()
		var live string
		for _, tag := range []string{"0.9", "1.0", "1.1"} {
			live = hq.pushBuilds("prod/web", tag)
			hq.promote("prod/web:"+tag+"@"+live, "", everywhere).waitPhase("succeeded", 1)
		}
		hq.promote("prod/web:1.1", "live", everywhere).waitPhase("succeeded", 1)
		signature := "prod/web:" + catalog.SignatureTags(live)[0]
		signed := hq.push(signature, image(100, 1))
		city.requireSettledTags("prod/web", "0.9 1.0 1.1 live")

		for _, tag := range []string{"live", "1.1", "1.0", "0.9"} {
			hq.deleteTag("prod/web:" + tag)
		}
		hq.deleteTag(signature)
		city.requireSettledTags("prod/web", "1.0 1.1 live")
		city.waitServes(signature, signed)
		hq.waitSiteState("hq", "degraded")

		_, err := hq.admin.AllowDeletions(t.Context(), &adminv1.AllowDeletionsRequest{Refs: []string{"prod/web:1.1"}})
		must(t, err)
		_, err = hq.admin.RestoreDeletions(t.Context(), &adminv1.RestoreDeletionsRequest{All: true})
		must(t, err)
		hq.waitServes(liveRef, live)
		hq.waitServes(signature, signed)
		city.requireSettledTags("prod/web", "1.0 live")
		hq.waitSiteState("hq", "synced")
	})
}

// TestPropagate_RollbackStaysSigned: a tag that moves from release to release can return to an image whose own tag is gone.
func TestPropagate_RollbackStaysSigned(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq", extra: "publish: {deletes: propagate}\nsweep: {interval: 20s}\n"},
			spec{name: "sz", group: "hq/sz"})
		hq, city := sites["hq"], sites["sz"]
		hq.waitSiteState("sz", "synced")
		hq.setStagedPolicy()
		signature := "prod/web:" + catalog.SignatureTags(hq.pushBuilds("prod/web", "1.1"))[0]
		signed := hq.push(signature, image(100, 1))
		hq.promote("prod/web:1.1", "live", everywhere).waitPhase("succeeded", 1)
		hq.pushBuilds("prod/web", "1.2")
		hq.promote("prod/web:1.2", "live", everywhere).waitPhase("succeeded", 1)
		city.waitServes(signature, signed)

		hq.deleteTag("prod/web:1.1")
		hq.deleteTag(signature)
		time.Sleep(5 * time.Minute)
		city.waitServes(signature, signed)
		hq.waitSiteState("hq", "degraded", "wait for approval: 1")
	})
}
