package agent

import (
	"net/http"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/registry/harbortest"
)

// prepareOutageForOthers returns a function after which the shared Harbor answers only its first member.
func prepareOutageForOthers(t *testing.T, g *oneHarbor) (begin func()) {
	broken := newHarbor(t, "broken")
	broken.AddFault(harbortest.Fault{Status: http.StatusServiceUnavailable})
	first := g.putProxyBefore(g.members[1])
	second := g.putProxyBefore(g.members[2])

	return func() {
		first.Store(broken)
		second.Store(broken)
	}
}

// A member has missed a delivery to a shared Harbor, which is then frozen and wiped. Only that member can refill it.
func TestFreeze_SharedRegistryIsRefilledByAMemberThatWasAway(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		g := besideOneHarbor(t, "hq/gd", spec{name: "hq-a", group: "hq"})
		hq, away := g.all["hq-a"], g.members[0]
		cutOffOthers := prepareOutageForOthers(t, g)

		hq.waitDeliveredEverywhere("app/web:live", hq.push("app/web:live", image(100, 1)))
		time.Sleep(time.Minute)
		away.stop()
		delivered := hq.push("app/web:live", image(100, 1))
		away.waitServes("app/web:live", delivered)
		time.Sleep(time.Minute)

		// After these pushes, the record lists neither of the two images.
		hq.freezeGroup("hq/gd", time.Hour)
		for range 12 {
			hq.push("app/web:live", image(100, 1))
			time.Sleep(5 * time.Second)
		}

		cutOffOthers()
		g.Wipe()
		away.start()
		time.Sleep(10 * time.Minute)
		away.waitServes("app/web:live", delivered)
	})
}

// A member has missed a deletion from a shared Harbor, which is then frozen and wiped. It must not bring the tag back.
func TestFreeze_SharedRegistryGetsNoDeletedTagBack(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		g := besideOneHarbor(t, "hq/gd", spec{name: "hq-a", group: "hq"})
		hq, away := g.all["hq-a"], g.members[0]
		cutOffOthers := prepareOutageForOthers(t, g)

		// The other tag keeps the image available.
		img := image(100, 1)
		digest := hq.push("app/web:1", img)
		hq.waitDeliveredEverywhere("app/web:1", digest)
		hq.waitDeliveredEverywhere("app/web:old", hq.push("app/web:old", img))
		time.Sleep(time.Minute)
		away.stop()
		hq.unpublish("app/web:old")
		time.Sleep(2 * time.Minute)
		must(t, away.checkGone("app/web:old"))

		hq.freezeGroup("hq/gd", time.Hour)
		time.Sleep(time.Minute)

		cutOffOthers()
		g.Wipe()
		away.start()
		time.Sleep(10 * time.Minute)
		away.waitServes("app/web:1", digest)
		must(t, away.checkGone("app/web:old"))
		hq.waitSiteState(away.name, "synced")
	})
}
