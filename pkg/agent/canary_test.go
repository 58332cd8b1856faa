package agent

import (
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// TestCanary_Returns: nobody gets a release while its canary is away, even past the deadline. When the canary is back,
// the rollout continues by itself.
func TestCanary_Returns(t *testing.T) {
	for _, how := range []string{"offline", "frozen", "silent"} {
		t.Run(how, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				c := startTwoCities(t)
				gated := strings.Replace(canaryWave, "}", ", gates: {before: [{approval: {}}]}}", 1)
				p := c.hq.promote("prod/web:2", "live", gated, lastWave)
				p.waitGroupPhase("hq/sz", "staged")
				bringBack := c.loseCanary(how)
				p.steer("approve")
				p.waitDecisions("no group has tested the release: hq/sz is", "fanoutctl rollout skip "+p.id+" hq/sz")
				time.Sleep(2 * time.Minute)
				c.hn.waitServes(liveRef, c.old)

				bringBack()
				p.waitPhase("succeeded", 2)
				p.waitDecisions()
				c.sz.waitServes(liveRef, c.release)
				c.hn.waitServes(liveRef, c.release)
			})
		})
	}
}

// TestCanary_Skipped: a person or the plan can decide to continue without the canary, and a rollback never waits for it.
func TestCanary_Skipped(t *testing.T) { inWorld(t, testCanarySkipped) }

func testCanarySkipped(t *testing.T) {
	c := startTwoCities(t)
	c.loseCanary("offline")
	c.hq.promote("prod/web:2", "planned", "{name: canary, groups: [hq/sz], onOffline: skip}", lastWave).waitPhase("succeeded", 2)
	c.hq.promote("prod/web:2", "alone", canaryWave).waitPhase("succeeded", 1)

	p := c.hq.promote("prod/web:2", "live", canaryWave, lastWave)
	p.waitDecisions("hq/sz is offline")
	p.skip("hq/sz")
	p.waitPhase("succeeded", 2)
	c.hn.waitServes(liveRef, c.release)

	p = c.hq.promote("prod/web:2", "undone", canaryWave, lastWave)
	p.waitDecisions("hq/sz is offline")
	p.steer("rollback")
	p.waitPhase("rolled-back", 0)
	p.waitDecisions()
}

// TestCanary_Forgotten: a closed site is skipped, unless the release would then reach everybody untested.
func TestCanary_Forgotten(t *testing.T) { inWorld(t, testCanaryForgotten) }

func testCanaryForgotten(t *testing.T) {
	c := startTwoCities(t)
	c.loseCanary("offline")
	alone := c.hq.promote("prod/web:2", "live", canaryWave, lastWave)
	oneOfTwo := c.hq.promote("prod/web:2", "other",
		"{name: canary, groups: [hq/sz, hq/hn], gates: {before: [{approval: {}}]}}", lastWave)
	alone.waitDecisions("hq/sz is offline")

	_, err := c.hq.admin.ForgetGroup(t.Context(), &adminv1.ForgetGroupRequest{Group: "hq/sz"})
	must(t, err)
	oneOfTwo.waitGroupPhase("hq/sz", "skipped")
	time.Sleep(2 * time.Minute)
	c.hn.waitServes(liveRef, c.old)
	alone.waitDecisions("no group has tested the release", "fanoutctl rollout skip "+alone.id+" hq/sz")
	alone.skip("hq/sz")
	c.hn.waitServes(liveRef, c.release)
}

// TestCanary_Unsubscribed: no wave waits for a group that does not want the images. The next wave is the canary.
func TestCanary_Unsubscribed(t *testing.T) { inWorld(t, testCanaryUnsubscribed) }

func testCanaryUnsubscribed(t *testing.T) {
	c := startTwoCities(t)
	c.hq.applyGroups(true, "{groups: [hq/hn], subscribe: {repositories: [other/**]}}")
	time.Sleep(time.Minute)
	bringBack := c.loseCanary("offline")
	p := c.hq.promote("prod/web:2", "live", "{name: first, groups: [hq/hn]}", canaryWave, lastWave)
	p.waitDecisions("hq/sz is offline")
	bringBack()
	p.waitPhase("succeeded", 3)
}

// TestCanary_OwnTag: a pushed tag is promoted while its canary is away. Another group that has it from the push replaces
// the canary. One that does not subscribe to the tag, does not keep it, or is in shadow mode has tested nothing.
func TestCanary_OwnTag(t *testing.T) {
	for config, hasTag := range map[string]bool{
		"subscribe: {keep: 2}":                  true,
		"subscribe: {keep: 1}":                  false,
		"subscribe: {repositories: [other/**]}": false,
		"mode: shadow":                          false,
	} {
		t.Run(config, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "sz-a", group: "hq/sz"},
					spec{name: "hn-a", group: "hq/hn", own: true, extra: config + "\n"})
				c := twoCities{hq: sites["hq-a"], sz: sites["sz-a"], hn: sites["hn-a"]}
				time.Sleep(time.Minute)
				c.loseCanary("offline")
				stepByStep(func() { c.hq.push("app/api:1", image(1<<10, 1)) }, func() { c.hq.push("app/api:2", image(1<<10, 1)) })

				p := c.hq.promote("app/api:1", "1", canaryWave, lastWave)
				if hasTag {
					p.waitPhase("succeeded", 2)
					return
				}
				time.Sleep(time.Minute)
				p.waitDecisions("no group has tested the release: hq/sz is offline")
			})
		})
	}
}

// TestCanary_TestedEarlier: a canary that has the release from an earlier rollout may be away. It does not count if
// that rollout has not reached it, or was rolled back.
func TestCanary_TestedEarlier(t *testing.T) { inWorld(t, testCanaryTestedEarlier) }

func testCanaryTestedEarlier(t *testing.T) {
	c := startTwoCities(t)
	c.hq.promote("prod/web:2", "live", canaryWave).waitPhase("succeeded", 1)
	undone := c.hq.promote("prod/web:2", "undone", canaryWave)
	undone.waitPhase("succeeded", 1)
	undone.steer("rollback")
	undone.waitPhase("rolled-back", 1)
	c.loseCanary("offline")
	c.hq.promote("prod/web:2", "missed", canaryWave).waitPhase("succeeded", 1)

	c.hq.promote("prod/web:2", "undone", canaryWave, lastWave).waitDecisions("hq/sz is offline")
	c.hq.promote("prod/web:2", "missed", canaryWave, lastWave).waitDecisions("hq/sz is offline")
	c.hq.promote("prod/web:2", "live", canaryWave, lastWave).waitPhase("succeeded", 2)
	c.hn.waitServes(liveRef, c.release)
}

// TestCanary_MemberDown: a group that has lost one of three members still tests a release.
func TestCanary_MemberDown(t *testing.T) { inWorld(t, testCanaryMemberDown) }

func testCanaryMemberDown(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"},
		spec{name: "sz-a", group: "hq/sz"}, spec{name: "sz-b", group: "hq/sz"}, spec{name: "sz-c", group: "hq/sz"})
	hq := sites["hq-a"]
	digest := hq.push("prod/web:2", image(1<<10, 2))
	hq.waitDeliveredEverywhere("prod/web:2", digest)
	sites["sz-c"].stop()
	time.Sleep(time.Minute)
	r := hq.promote("prod/web:2", "live", canaryWave, lastWave).waitPhase("succeeded", 2)
	if len(r.GetGroups()[0].GetReceipts()) == 0 {
		t.Errorf("no site of the canary has the release: %v", r.GetGroups())
	}
}

// TestRollback_LeftBehind: status names a group that a rollback has not reached, until it has gone back or got a later
// release.
func TestRollback_LeftBehind(t *testing.T) {
	for _, x := range []struct{ how, later string }{
		{"offline", ""}, {"frozen", ""}, {"silent", ""}, {"offline", "3"}, {"silent", "3"}, {"frozen", "2"},
	} {
		t.Run(x.how+x.later, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				c := startTwoCities(t)
				want := map[string]string{"": c.old, "2": c.release, "3": c.hq.push("prod/web:3", image(1<<10, 3))}
				p := c.hq.promote("prod/web:2", "live", lastWave)
				p.waitPhase("succeeded", 1)
				bringBack := c.loseCanary(x.how)
				p.steer("rollback")
				if x.how == "silent" {
					p.skip("hq/sz")
				}
				p.waitPhase("rolled-back", 1)
				p.waitDecisions("[hq/sz] may still serve prod/web:live (2), which was rolled back")
				if x.later != "" {
					c.hq.promote("prod/web:"+x.later, "live", lastWave).waitPhase("succeeded", 1)
				}
				if x.later != "2" { // the same image again is no longer a bad one
					time.Sleep(time.Minute)
					p.waitDecisions("[hq/sz] may still serve")
				}
				bringBack()
				p.waitDecisions()
				c.sz.waitServes(liveRef, want[x.later])
			})
		})
	}
}

// TestLabels_NotReceivedYet: a plan selects a group by the labels that headquarters has set. The group does not join the
// rollout by its old labels either.
func TestLabels_NotReceivedYet(t *testing.T) {
	for _, x := range []struct{ how, ring string }{{"offline", "main"}, {"silent", "main"}, {"offline", "hold"}} {
		t.Run(x.how+" "+x.ring, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				c := startTwoCities(t)
				c.setRings("canary")
				c.hq.waitDescription("hq/sz", "ring=canary")
				bringBack := c.loseCanary(x.how)
				c.setRings(x.ring)
				c.promoteByRings().waitPhase("soaking", 0)
				time.Sleep(10 * time.Second)
				bringBack()
				c.hq.waitSiteState("sz-a", "synced")
				time.Sleep(time.Minute)
				c.sz.waitServes(liveRef, c.old)
			})
		})
	}
}

// TestLabels_ChangeDuringRollout: apply names the rollout and the group, also if it deletes the documents.
func TestLabels_ChangeDuringRollout(t *testing.T) { inWorld(t, testLabelsChangeDuringRollout) }

func testLabelsChangeDuringRollout(t *testing.T) {
	c := startTwoCities(t)
	c.setRings("main")
	p := c.promoteByRings()
	p.waitPhase("soaking", 0)
	command := "fanoutctl rollout skip " + p.id + " hq/sz"
	must(t, checkContains(c.setRings("hold"), "the labels of hq/sz change during rollout "+p.id, command))
	if got := c.setRings("main"); strings.Contains(got, p.id) {
		t.Errorf("the labels fit the rollout again, but apply says %s", got)
	}
	must(t, checkContains(c.hq.applyGroups(false), command))

	c.setRings("main")
	p.steer("abort")
	if got := c.setRings("hold"); strings.Contains(got, p.id) {
		t.Errorf("the rollout has ended, but apply says %s", got)
	}
}

// TestCanary_DiesInItsSoak: silence is no test, unless the plan or a person says so.
func TestCanary_DiesInItsSoak(t *testing.T) { inWorld(t, testCanaryDiesInItsSoak) }

func testCanaryDiesInItsSoak(t *testing.T) {
	c := startTwoCities(t)
	soak := func(as, keys string) startedRollout {
		p := c.hq.promote("prod/web:2", as, "{name: canary, soak: 2m, "+keys+"}", lastWave)
		p.waitPhase("soaking", 0)
		return p
	}
	waits, skipped := soak("live", "groups: [hq/sz]"), soak("skipped", "groups: [hq/sz]")
	fails, ignores := soak("fails", "groups: [hq/sz], onOffline: fail"), soak("ignores", "groups: [hq/sz], onOffline: skip")
	oneOfTwo := soak("two", "groups: [hq/sz, hq/hn]")
	bringBack := c.loseCanary("silent")
	time.Sleep(5 * time.Minute)
	c.hq.stop()
	c.hq.start()
	time.Sleep(5 * time.Minute)

	ignores.waitPhase("succeeded", 2)
	oneOfTwo.waitPhase("succeeded", 2)
	fails.waitGroupPhase("hq/sz", "failed", "unreachable during the soak")
	fails.waitPhase("paused", 0)
	waits.waitDecisions("no group tests the release: hq/sz is offline", "fanoutctl rollout skip "+waits.id+" hq/sz")
	c.hn.waitServes(liveRef, c.old)
	skipped.skip("hq/sz")
	skipped.waitPhase("succeeded", 2)

	bringBack()
	waits.waitDecisions()
	waits.waitPhase("soaking", 0)
	waits.waitPhase("succeeded", 2)
}

// TestCanary_Reconnects: a connection that ends and is opened again fails no soak.
func TestCanary_Reconnects(t *testing.T) { inWorld(t, testCanaryReconnects) }

func testCanaryReconnects(t *testing.T) {
	c := startTwoCities(t)
	p := c.hq.promote("prod/web:2", "live", "{name: canary, groups: [hq/sz], soak: 1m, onOffline: fail}", lastWave)
	p.waitPhase("soaking", 0)
	c.sz.stop()
	time.Sleep(2 * time.Second)
	c.sz.start()
	p.waitPhase("succeeded", 2)
}
