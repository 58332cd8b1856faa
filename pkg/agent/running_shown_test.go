package agent

import (
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/pkg/view"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

func checkWords(text string, words ...string) error {
	return checkContains(strings.Join(strings.Fields(text), " "), words...)
}

func TestWhere_Running(t *testing.T) { inWorld(t, testWhereRunning) }

func testWhereRunning(t *testing.T) {
	c := startTwoCities(t)
	where := func(req *adminv1.WhereRequest) view.Where {
		req.Ref = liveRef
		all, err := receiveAll(c.hq.admin.Where(t.Context(), req))
		must(t, err)
		return view.WhereOf(all[0])
	}
	requireGroups := func(req *adminv1.WhereRequest, want int) {
		if got := where(req).Running; len(got) != want {
			t.Errorf("%v: got %+v", req, got)
		}
	}
	waitText := func(words ...string) {
		eventually(t, "where shows what runs", func() error {
			return checkWords(where(&adminv1.WhereRequest{Running: true}).Text(view.Style{}), words...)
		})
	}
	requireGroups(&adminv1.WhereRequest{Running: true}, 0)
	c.sz.playCluster("east", c.old).runs(c.release, "failing")
	east := c.hn.playCluster("east", c.old)
	waitText("east hq/hn healthy "+c.old[:19], "east hq/sz failing "+c.release[:19]+" 2", "CrashLoopBackOff; not the image of this tag")
	requireGroups(&adminv1.WhereRequest{}, 0)
	requireGroups(&adminv1.WhereRequest{Running: true, Reported: true}, 0)
	requireGroups(&adminv1.WhereRequest{Running: true, Group: "hq/hn"}, 1)

	c.loseCanary("offline")
	east.fallSilent()
	waitText("hq/sz unknown the group is unreachable", "east hq/hn unknown", "its reporter is silent")
}

func TestProblems_RollbackStillRuns(t *testing.T) { inWorld(t, testRollbackStillRuns) }

func testRollbackStillRuns(t *testing.T) {
	c := startTwoCities(t)
	east := c.sz.playCluster("east", c.old)
	p := c.hq.promote("prod/web:2", "live", healthyCanary, lastWave)
	c.sz.waitServes(liveRef, c.release)
	east.runs(c.release, "failing")
	p.waitEnded("rolled-back")
	p.waitDecisions("[hq/sz] still runs prod/web:live (2), which was rolled back; let the clusters deploy")
	must(t, checkWords(p.document().Text(view.Style{}), "still have the release: failing in cluster east: CrashLoopBackOff"))

	east.fallSilent()
	time.Sleep(time.Hour) // after a rollback, only the end of the release travels up at once
	p.waitDecisions("[hq/sz] may still run prod/web:live (2)", "check the reporters")
	east.runs(c.old, "healthy")
	p.waitDecisions()
}

func TestRolloutShow_SoakStopped(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		c := startTwoCities(t)
		p := c.hq.promote("prod/web:2", "live", "{name: canary, groups: [hq/sz], soak: 1h}", lastWave)
		p.waitPhase("soaking", 0)
		bringBack := c.loseCanary("offline")
		p.waitDecisions("no group tests the release", "fanoutctl rollout skip "+p.id+" hq/sz")
		stopped := p.document()
		must(t, checkWords(stopped.Text(view.Style{}), "the soak is stopped after", "the wave waits for it"))
		bringBack()
		p.waitUntil("the soak continues", func(r *catalogv1.Rollout) error {
			return checkContains(strings.Join(view.RolloutOf(r, nil, nil).Changes(&stopped), "\n"), "the soak continues")
		})
	})
}

// TestProblems_SilentReporter: status names the cluster that holds up a wave, long before the deadline.
func TestProblems_SilentReporter(t *testing.T) { inWorld(t, testSilentReporter) }

func testSilentReporter(t *testing.T) {
	c := startTwoCities(t)
	cluster := c.sz.playCluster("east", c.release)
	p := c.hq.promote("prod/web:2", "live", healthyCanary, lastWave)
	p.waitPhase("soaking", 0)
	cluster.fallSilent()
	p.waitRunning("hq/sz", "unknown")
	p.waitDecisions()
	time.Sleep(3 * time.Minute)
	p.waitDecisions("hq/sz", "cluster east", "its reporter is silent")
	c.hq.requireProblem("rollout-canary", view.SeverityDecision, p.id, "cluster east")
	cluster.runs(c.release, "healthy")
	p.waitDecisions()
}
