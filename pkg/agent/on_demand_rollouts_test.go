package agent

import (
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/view"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// startReleaseOnDemand returns a tree whose city gets prod/web:live only on demand. prod/web:1 is live, and 2 is staged.
func startReleaseOnDemand(t *testing.T) (d *demandTree, old, release string) {
	d = startDemandTree(t)
	d.hq.applyGroups(false, "{groups: [hq/gd/sz], subscribe: {tags: {include: [none]}}, onDemand: true}")
	d.hq.setStagedPolicy()
	old, release = d.hq.push("prod/web:1", image(101, 1)), d.hq.push("prod/web:2", image(102, 1))
	time.Sleep(time.Minute)
	d.hq.promote("prod/web:1", "live", everyGroup).waitEnded("succeeded")
	return d, old, release
}

func TestOnDemand_RollbackNamesACutOffCity(t *testing.T) { inWorld(t, testRollbackNamesACutOffCity) }

func testRollbackNamesACutOffCity(t *testing.T) {
	d, old, release := startReleaseOnDemand(t)
	p := d.hq.promote("prod/web:2", "live", everyGroup)
	p.waitEnded("succeeded")
	d.sz.waitServes(liveRef, release)
	d.gd.linkTo(d.sz).Cut()
	p.steer("rollback")
	p.waitEnded("rolled-back")
	p.waitGroupPhase("hq/gd/sz", "offline")

	d.hq.stop() // its next leader has no report of the city
	d.hq.start()
	time.Sleep(2 * time.Minute)
	d.hq.requireProblem(cause.RollbackIncomplete, view.SeverityDecision, p.id)

	d.gd.linkTo(d.sz).Heal()
	p.waitGroupPhase("hq/gd/sz", "rolled-back")
	d.sz.waitServes(liveRef, old)
}

func TestOnDemand_WaveAwaitsHealth(t *testing.T) {
	for _, tt := range []struct{ state, want string }{{"not deployed", "succeeded"}, {"healthy", "succeeded"}, {"failing", "rolled-back"}} {
		t.Run(tt.state, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				d, old, release := startReleaseOnDemand(t)
				cluster := d.sz.playCluster("east", old)
				d.gd.playCluster("east", release)
				time.Sleep(time.Minute)
				p := d.hq.promote("prod/web:2", "live",
					"{name: canary, groups: [hq/gd, hq/gd/sz], await: healthy, soak: 20s, onFailure: rollback}", lastWave)
				p.waitPhase("soaking", 0)
				if tt.state != "not deployed" {
					cluster.runs(release, tt.state)
				}
				p.waitEnded(tt.want)
			})
		})
	}
}

// A city keeps one image of a release, and need not deploy the other.
func TestOnDemand_PartOfARelease(t *testing.T) { inWorld(t, testOnDemandPartOfARelease) }

func testOnDemandPartOfARelease(t *testing.T) {
	d := startDemandTree(t)
	d.hq.applyGroups(false, "{groups: [hq/gd/sz], subscribe: {tags: {include: [live]}}, onDemand: true}")
	d.hq.setStagedPolicy()
	web, oldAPI := d.hq.push(liveRef, image(101, 1)), d.hq.push("prod/api:1", image(102, 1))
	d.hq.push("prod/api:2", image(103, 1))
	api := &adminv1.ReportedImage{Name: "registry.example.com/prod/api:1", Digest: oldAPI, State: "healthy"}
	d.sz.playCluster("east", web).runs(web, "healthy", api)
	time.Sleep(time.Minute)

	const plan = `{apiVersion: fanout/v1, kind: Plan, metadata: {name: plan}, spec: {waves: [
  {name: canary, groups: [hq/gd/sz], await: healthy, soak: 20s}, {name: rest, groups: [hq, hq/gd]}]}}`
	got, err := d.hq.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{
		Refs: []string{liveRef, "prod/api:2"}, Plan: []byte(plan), PlanName: "plan.yaml"})
	must(t, err)
	startedRollout{d.hq, got.GetRollout().GetId()}.waitEnded("succeeded")
}
