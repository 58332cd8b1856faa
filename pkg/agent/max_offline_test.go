package agent

import (
	"errors"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/view"
)

const offlineAtNight = "{groups: [hq/sz], maxOffline: 15m}"

// TestMaxOffline: an outage is advice until its time is over, and a restart of headquarters does not extend that.
func TestMaxOffline(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		chat := newChatRoom(t)
		sites := start(t, spec{name: "hq", group: "hq", extra: chat.forProblems()}, spec{name: "sz", group: "hq/sz"})
		hq, sz := sites["hq"], sites["sz"]
		hq.waitSiteState("sz", "synced")
		hq.applyGroups(false, offlineAtNight)
		time.Sleep(5 * time.Minute)
		chat.take()

		sz.kill()
		time.Sleep(5 * time.Minute)
		hq.requireProblem("unreachable", view.SeverityAdvice, "may be offline until")
		stepByStep(hq.kill, hq.start)
		time.Sleep(4 * time.Minute)
		hq.requireProblem("unreachable", view.SeverityAdvice, "may be offline until")
		chat.requireNew()
		metrics, err := hq.get("/metrics")
		must(t, errors.Join(err, checkContains(metrics, `fanout_group_may_be_offline{group="hq/sz"} 1`)))

		time.Sleep(7 * time.Minute)
		hq.requireProblem("unreachable", view.SeverityError)
		chat.requireNew("fanout: error: unreachable: ")
	})
}

func TestMaxOffline_HidesNoWithdrawal(t *testing.T) {
	for name, withdraw := range map[string]func(startedRollout){
		"rollback": func(r startedRollout) { r.steer("rollback") },
		"purge":    func(r startedRollout) { r.hq.purge("app/leak:1") },
	} {
		t.Run(name, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"}, spec{name: "sz", group: "hq/gd/sz"})
				hq, sz := sites["hq"], sites["sz"]
				sz.waitServes("app/leak:1", hq.push("app/leak:1", image(100, 1)))
				sz.waitServes("app/web:2", hq.push("app/web:2", image(200, 1)))
				hq.applyGroups(false, "{groups: [hq/gd/sz], maxOffline: 15m}")
				rollout := hq.promote("app/web:2", "live", `{name: all, groups: ["hq/**"]}`)
				rollout.waitEnded("succeeded")

				stepByStep(sz.kill)
				hq.requireProblem("unreachable", view.SeverityAdvice)
				sites["gd"].requireProblem("unreachable", view.SeverityAdvice)
				stepByStep(func() { withdraw(rollout) })
				hq.requireProblem("unreachable", view.SeverityError)
				sites["gd"].requireProblem("unreachable", view.SeverityError)
			})
		})
	}
}

// TestMaxOffline_City: a province may be offline only as long as all cities behind it may be.
func TestMaxOffline_City(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "sz", group: "hq/sz"}, spec{name: "ns", group: "hq/sz/ns"})
		hq := sites["hq"]
		hq.waitSiteState("ns", "synced")
		hq.applyGroups(false, offlineAtNight)
		stepByStep(sites["sz"].kill)
		hq.requireProblem("unreachable", view.SeverityError)
		hq.applyGroups(false, `{groups: ["hq/sz/**"], maxOffline: 15m}`)
		hq.requireProblem("unreachable", view.SeverityAdvice)
	})
}
