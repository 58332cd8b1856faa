package agent

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/registry"
	"github.com/fanout-io/fanout/pkg/registry/harbortest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

const frozenCity = "hq/gd/sz"

func startWithCity(t *testing.T, members ...spec) (hq, gd, city *site) {
	specs := []spec{{name: "hq-a", group: "hq"}, {name: "gd-a", group: "hq/gd"}}
	for i, m := range members {
		m.name, m.group, m.extra = fmt.Sprint("sz-", i), frozenCity, "subscribe: {keep: 2}\n"
		specs = append(specs, m)
	}
	all := start(t, specs...)
	return all["hq-a"], all["gd-a"], all["sz-0"]
}

// TestFreeze_OutlivesMachines_Long: whatever a frozen city loses, it ends up with the tags that it had, and follows the
// catalog again after the freeze.
func TestFreeze_OutlivesMachines_Long(t *testing.T) {
	losses := []frozenLoss{
		{name: "city", frozen: frozenCity, city: true},
		{name: "city and province", frozen: frozenCity, city: true, province: true},
		{name: "registry", frozen: frozenCity, registry: true, members: []spec{{fake: true}}},
	}
	variations := []frozenLoss{
		{name: "city that froze itself", frozen: frozenCity, itself: true, city: true},
		{name: "city with a slow clock", frozen: frozenCity, city: true, slowClock: true},
		{name: "city of a frozen province", frozen: "hq/gd", city: true},
		{name: "city of a frozen tree", frozen: "hq", city: true},
		{name: "frozen province", frozen: "hq/gd", province: true},
		{name: "one of three", frozen: frozenCity, city: true, members: make([]spec, 3)},
		{name: "agent", frozen: frozenCity, city: true, members: []spec{{fake: true}}},
	}
	if !testing.Short() {
		losses = append(losses, variations...)
	}
	for _, c := range losses {
		t.Run(c.name, func(t *testing.T) { inWorld(t, c.run) })
	}
}

type frozenLoss struct {
	name, frozen             string
	itself, slowClock        bool
	city, province, registry bool // what is lost
	members                  []spec
}

func (c frozenLoss) run(t *testing.T) {
	if c.members == nil {
		c.members = []spec{{}}
	}
	hq, gd, city := startWithCity(t, c.members...)
	hq.setStagedPolicy()
	img := image(100, 1)
	had := map[string]string{"app/web:main": hq.push("app/web:main", img), "app/old:1": hq.pushBuilds("app/old", "1"),
		"app/same:1": hq.pushBuilds("app/same", "1"), "app/tool:3": hq.pushBuilds("app/tool", "1", "2", "3"), liveRef: hq.pushBuilds("prod/web", "1")}
	signature := hq.sign("app/web", img.Manifest, "ok")
	hq.promote("prod/web:1", "live", oneWave).waitEnded(catalog.RolloutSucceeded)
	city.requireSettledTags("app/tool", "2 3")
	if c.itself {
		city.freezeGroup(c.frozen, time.Hour)
	} else {
		hq.freezeGroup(c.frozen, time.Hour)
	}
	time.Sleep(time.Second)
	if c.city {
		city.destroy()
	}

	now := map[string]string{"app/new:1": hq.pushBuilds("app/new", "1", "1"), "app/tool:6": hq.pushBuilds("app/tool", "4", "5", "6")}
	for range 12 { // more than a record's history
		now["app/web:main"] = hq.pushBuilds("app/web", "main")
	}
	hq.unpublish("app/old:1")
	for i := 2; i < 7 && c.frozen != "hq"; i++ { // so many that the first ones settle
		now[liveRef] = hq.pushBuilds("prod/web", fmt.Sprint(i))
		hq.promote(fmt.Sprint("prod/web:", i), "live", oneWave).waitEnded(catalog.RolloutSucceeded)
	}
	if c.province {
		gd.destroy()
		hq.stop() // so the city reaches the new province before that has its freezes
		gd.start()
	}
	if c.slowClock { // until NTP corrects it
		city.host.SetClock(-8 * time.Hour)
		time.AfterFunc(20*time.Second, func() { city.host.SetClock(0) })
	}
	if c.city {
		city.start()
	}
	if c.province {
		time.Sleep(time.Minute)
		hq.start()
	}
	if c.registry {
		city.faulty.Wipe()
		time.Sleep(5 * time.Minute)
	}

	city.requireSettledTags("app/tool", "2 3")
	for ref, digest := range had {
		city.waitServes(ref, digest)
		if c.frozen == "hq/gd" {
			gd.waitServes(ref, digest)
		}
	}
	city.waitReferrers("app/web", img.Manifest, signature)
	must(t, city.checkGone("app/new:1"))
	hq.waitSiteState(city.name, "synced")
	hq.waitRefStatus("app/web:main", city.name, inState("held", "the fair"))

	hq.freezeGroup(c.frozen, 0)
	for ref, digest := range now {
		city.waitServes(ref, digest)
	}
	city.waitGone("app/old:1")
	city.requireSettledTags("app/tool", "5 6")
	hq.waitSiteState(city.name, "synced")
	forgetFreezes(hq, gd, city)
}

func forgetFreezes(sites ...*site) {
	for _, s := range sites {
		eventually(s.t, s.name+" forgets the freeze", func() error {
			if snap := s.agent.Node.Catalog(); snap.HasFrozenTags() || len(snap.FreezesBelow()) > 0 {
				return errors.New("not yet")
			}
			return nil
		})
	}
}

// A parent that has missed the thaw still sends frozen tags. They must not stay, since they keep holds.
func TestFreeze_FrozenTagsAfterTheThaw(t *testing.T) { inWorld(t, testFreezeFrozenTagsAfterTheThaw) }

func testFreezeFrozenTagsAfterTheThaw(t *testing.T) {
	hq, gd, city := startWithCity(t, spec{})
	city.waitServes("app/web:main", hq.pushBuilds("app/web", "main"))
	hq.freezeGroup(frozenCity, time.Hour)
	hq.pushBuilds("app/web", "main")
	time.Sleep(10 * time.Second)

	link := gd.linkTo(city)
	link.Cut()
	city.freezeGroup(frozenCity, 0)
	forgetFreezes(city)
	gd.waitServes("app/new:main", hq.pushBuilds("app/new", "main"))
	last := hq.pushBuilds("app/new", "main")
	gd.waitServes("app/new:main", last)
	link.Heal()
	city.waitServes("app/new:main", last)
	forgetFreezes(hq, gd, city)
}

// TestFreeze_ReleaseWasOnItsWay: a release that the freeze has stopped on its way does not reach a new machine either.
func TestFreeze_ReleaseWasOnItsWay(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, gd, city := startWithCity(t, spec{})
		had := hq.pushBuilds("app/web", "main")
		city.waitServes("app/web:main", had)
		hq.stopLink(frozenCity)
		stopped := hq.push("app/web:main", image(200<<10, 1))
		time.Sleep(time.Minute)
		hq.freezeGroup(frozenCity, 10*time.Minute)
		time.Sleep(time.Minute)
		city.destroy()
		_, err := hq.admin.SetBudgets(t.Context(), &adminv1.SetBudgetsRequest{})
		must(t, err)
		city.start()
		city.requireSettledTags("app/web", "main")
		city.waitServes("app/web:main", had)

		time.Sleep(8 * time.Minute)
		city.waitServes("app/web:main", stopped)
		forgetFreezes(hq, gd, city)
	})
}

// TestFreeze_OneMemberWasBehind: a member that had the release does not go back to the image of one that had not.
func TestFreeze_OneMemberWasBehind(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"},
			spec{name: "gd-b", group: "hq/gd", fake: true}, spec{name: "gd-w", group: "hq/gd", extra: witness})
		hq, current, behind := all["hq-a"], all["gd-a"], all["gd-b"]
		pushAndWait(hq, "app/web:main", current, behind)
		behind.rejectTag("main")
		release := pushAndWait(hq, "app/web:main", current)
		time.Sleep(time.Minute)
		hq.freezeGroup("hq/gd", time.Hour)
		time.Sleep(time.Minute)
		current.destroy()
		current.start()
		current.waitServes("app/web:main", release)
	})
}

// TestFreeze_OneMemberMissedADeletion: a member that has deleted a tag does not get the image of one that had not.
func TestFreeze_OneMemberMissedADeletion(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		all := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"},
			spec{name: "gd-b", group: "hq/gd", fake: true}, spec{name: "gd-w", group: "hq/gd", extra: witness})
		hq, current, behind := all["hq-a"], all["gd-a"], all["gd-b"]
		pushAndWait(hq, "app/web:main", current, behind)
		behind.setReadOnly(true)
		_, err := hq.admin.Unpublish(t.Context(), &adminv1.UnpublishRequest{Ref: "app/web:main"})
		must(t, err)
		time.Sleep(time.Minute)
		hq.freezeGroup("hq/gd", time.Hour)
		time.Sleep(time.Minute)

		current.destroy()
		current.start()
		current.requireSettledTags("app/web", "")
	})
}

// TestFreeze_ImageIsLost: a new machine serves nothing instead of the newer image, and says why.
func TestFreeze_ImageIsLost(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		all := start(t, spec{name: "hq-a", group: "hq", fake: true, harbor: true, webhooks: true}, spec{name: "gd-a", group: "hq/gd"})
		hq, gd, img := all["hq-a"], all["gd-a"], image(100, 1)
		hq.faulty.SetProject("app", harbortest.Project{})
		gd.waitServes("app/web:main", hq.push("app/web:main", img))
		hq.freezeGroup("hq/gd", time.Hour)
		gd.destroy()
		newer := hq.pushBuilds("app/web", "main")
		time.Sleep(time.Minute)
		hq.stop()
		hq.faulty.RemoveManifest("app/web", img.Manifest.Digest)
		for _, b := range img.Blobs {
			hq.faulty.RemoveBlob("app/web", registry.DigestOf(b))
		}
		must(t, os.RemoveAll(hq.dataPath("store/spool")))
		hq.start()
		gd.start()
		gd.requireSettledTags("app/web", "")
		hq.waitSiteState("gd-a", "degraded", "app/web:main had before the freeze")
		hq.freezeGroup("hq/gd", 0)
		gd.waitServes("app/web:main", newer)
		hq.waitSiteState("gd-a", "synced")
	})
}

// TestFreeze_ChangesAreRemembered: neither an image that was rolled back nor a freeze that has ended comes back.
func TestFreeze_ChangesAreRemembered(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		hq, _, city := startWithCity(t, spec{})
		good, bad := hq.pushBuilds("app/web", "main"), hq.pushBuilds("app/web", "main")
		city.waitServes("app/web:main", bad)
		hq.freezeGroup(frozenCity, time.Hour)
		newest := hq.pushBuilds("app/web", "main")
		_, err := hq.admin.SetFreeze(t.Context(), &adminv1.SetFreezeRequest{Group: frozenCity, Exception: &catalogv1.FreezeException{
			Rollout: "r1", Returns: []*catalogv1.FrozenReturn{{Repository: "app/web", Tag: "main", Digest: bad, Before: good}}}})
		must(t, err)
		time.Sleep(time.Second)
		city.destroy()
		city.start()
		city.waitServes("app/web:main", good)

		hq.freezeGroup(frozenCity, 0)
		city.destroy()
		city.start()
		city.waitServes("app/web:main", newest)
	})
}

// TestFreeze_ImageIsNotCollected: headquarters keeps a replaced image for as long as a frozen group may need it.
func TestFreeze_ImageIsNotCollected(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		all := start(t, spec{name: "hq-a", group: "hq", keys: collectConstantly, extra: "holds: {duration: 1m}\n"},
			spec{name: "gd-a", group: "hq/gd"})
		hq, img := all["hq-a"], image(100, 1)
		hq.waitDeliveredEverywhere("app/web:main", hq.push("app/web:main", img))
		hq.freezeGroup("hq/gd", time.Hour)
		hq.pushBuilds("app/web", "main")
		hq.waitRefStatus("app/web:main", "gd-a", inState("held"))
		hq.waitCollected()
		time.Sleep(2 * time.Minute) // every replaced image stays for holds.duration
		if !hq.storesImage(img) {
			t.Error("the image was collected during the freeze")
		}
		hq.freezeGroup("hq/gd", 0)
		until(t, "the image is collected", func() bool { return !hq.storesImage(img) })
	})
}
