package agent

import (
	"fmt"
	"slices"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

func (c *playedCluster) has(workloads ...*adminv1.ReportedImage) { c.images.Store(&workloads) }

func deployment(name, image, digest string) *adminv1.ReportedImage {
	return &adminv1.ReportedImage{Workload: "Deployment shop/" + name, Name: image, Digest: digest, State: "healthy"}
}

// TestAwait_Workloads: what ran the last version must move, also after the group has restarted. A rollback names what it leaves
// without a tag.
func TestAwait_Workloads(t *testing.T) { inWorld(t, testAwaitWorkloads) }

func testAwaitWorkloads(t *testing.T) {
	c := startTwoCities(t)
	c.hq.setStagedPolicy()
	three, four := c.hq.push("prod/web:3", image(1<<10, 3)), c.hq.push("prod/web:4", image(1<<10, 4))
	c.hq.promote("prod/web:3", "", lastWave).waitEnded("succeeded")
	cluster := c.sz.playCluster("east", three)
	pinned, web := deployment("legacy", "prod/web:1", c.old), deployment("web", "prod/web:3", three)
	cluster.has(pinned, web, deployment("worker", "prod/web:3", three))
	time.Sleep(time.Minute)

	p := c.hq.promote("prod/web:4", "", healthyCanary, lastWave)
	worker := deployment("worker", "prod/web:4", four)
	cluster.has(pinned, web, worker)
	time.Sleep(3 * time.Minute)
	p.waitGroupPhase("hq/sz", "running", "not deployed", "Deployment shop/web")
	cluster.fallSilent()
	stepByStep(c.sz.stop, c.sz.start)
	c.sz.playCluster("east", four).has(pinned, deployment("web", "prod/web:4", four), worker)
	p.waitPhase("succeeded", 2)

	p.steer("rollback")
	time.Sleep(time.Minute)
	p.waitDecisions("can't pull it: Deployment shop/web (hq/sz)")
}

// TestAwait_Unused: a city without the product fails nothing, and tests nothing.
func TestAwait_Unused(t *testing.T) { inWorld(t, testAwaitUnused) }

func testAwaitUnused(t *testing.T) {
	c := startTwoCities(t)
	c.hq.push("prod/api:2", image(1<<10, 3))
	cluster := c.sz.playCluster("east", c.old)
	cluster.has()
	c.hn.playCluster("east", c.old).has()
	time.Sleep(time.Minute)
	got, err := c.hq.admin.StartRollout(t.Context(),
		&adminv1.StartRolloutRequest{Refs: []string{"prod/web:2", "prod/api:2"}, As: "live", Plan: awaitingPlan("[hq/sz, hq/hn], deadline: 1m")})
	must(t, err)
	must(t, checkContains(fmt.Sprint(got.GetWarnings()), "will wait until one deploys it: hq/hn, hq/sz"))
	p := startedRollout{c.hq, got.GetRollout().GetId()}
	time.Sleep(3 * time.Minute)
	p.waitDecisions("hq/hn does not run it")

	cluster.runs(c.release, "healthy")
	p.waitPhase("succeeded", 1)
	p.waitRunning("hq/hn", "unused")
	if got := p.document().Untested; !slices.Equal(got, []string{"prod/api:live"}) {
		t.Errorf("untested are %v", got)
	}
}

// TestAwait_OwnSoaks: two cities that are never healthy at the same time still finish their soaks.
func TestAwait_OwnSoaks(t *testing.T) { inWorld(t, testAwaitOwnSoaks) }

func testAwaitOwnSoaks(t *testing.T) {
	c := startTwoCities(t)
	one, other := c.sz.playCluster("east", c.old), c.hn.playCluster("east", c.old)
	p := c.hq.promote("prod/web:2", "live", "{name: both, groups: [hq/sz, hq/hn], await: healthy, soak: 90s, maxConcurrent: 2}")
	for range 6 {
		other.runs(c.release, "starting")
		one.runs(c.release, "healthy")
		one, other = other, one
		time.Sleep(time.Minute)
	}
	p.waitPhase("succeeded", 1)
}
