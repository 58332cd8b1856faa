package agent

import (
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/pkg/view"
)

// TestRollout_PauseHoldsAbsentGroup: a group that comes back during a pause gets the release only after it.
func TestRollout_PauseHoldsAbsentGroup(t *testing.T) {
	for _, how := range []string{"offline", "frozen"} {
		subtestInWorld(t, how, func(t *testing.T) {
			c := startTwoCities(t)
			bringBack := c.loseCanary(how)
			p := c.hq.promote("prod/web:2", "live", `{name: all, groups: ["**"], soak: 1h}`)
			p.waitPhase("soaking", 0)
			p.steer("pause")

			bringBack()
			p.waitGroupPhase("hq/sz", "staged")
			c.sz.requireKeepsServing(liveRef, c.old)

			p.steer("resume")
			c.sz.waitServes(liveRef, c.release)
		})
	}
}

// TestRollout_RollbackSparesAbsentGroup: a group that has never had the release is not left behind by its rollback.
func TestRollout_RollbackSparesAbsentGroup(t *testing.T) { inWorld(t, testRollbackSparesAbsentGroup) }

func testRollbackSparesAbsentGroup(t *testing.T) {
	c := startTwoCities(t)
	c.loseCanary("offline")
	p := c.hq.promote("prod/web:2", "live", `{name: all, groups: ["**"], soak: 1h}`)
	p.waitPhase("soaking", 0)

	p.steer("rollback")
	p.waitEnded("rolled-back")
	if leftBehind := p.document().LeftBehind; len(leftBehind) > 0 {
		t.Errorf("%v may still serve the release", leftBehind)
	}
}

// TestAwait_CanaryReturnsToOldVersion: the next wave does not open on a result that no longer stands.
func TestAwait_CanaryReturnsToOldVersion(t *testing.T) { inWorld(t, testCanaryReturnsToOldVersion) }

func testCanaryReturnsToOldVersion(t *testing.T) {
	c := startTwoCities(t)
	cluster := c.sz.playCluster("east", c.release)
	p := c.hq.promote("prod/web:2", "live", healthyCanary, `{name: all, groups: ["**"], gates: {before: [{approval: {}}]}}`)
	p.waitPhase("awaiting-approval", 1)

	cluster.runs(c.old, "healthy")
	p.waitRunning("hq/sz", "not-deployed")
	p.steer("approve")
	p.waitPhase("pending", 1)
	c.hq.requireProblem(cause.RolloutCanary, view.SeverityDecision, p.id, "no longer healthy in hq/sz")
	c.hn.requireKeepsServing(liveRef, c.old)

	cluster.runs(c.release, "healthy")
	p.waitEnded("succeeded")
}

// TestGates_During: a release that is healthy, but answers with errors, stops in the soak of its canary.
func TestGates_During(t *testing.T) { inWorld(t, testGatesDuring) }

func testGatesDuring(t *testing.T) {
	var lastQuery atomic.Value
	var badAnswers atomic.Int64
	prometheus := serveHTTP(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/ready" {
			return
		}
		lastQuery.Store(r.FormValue("query"))
		errorRate := "0"
		if badAnswers.Add(-1) >= 0 {
			errorRate = "0.5"
		}
		fmt.Fprintf(w, `{"status": "success", "data": {"resultType": "vector", "result": [{"value": [1, %q]}]}}`, errorRate)
	}))
	sites := start(t,
		spec{name: "hq-a", group: "hq", extra: fmt.Sprintf("rollouts: {checks: [%q]}\n", prometheus)},
		spec{name: "sz-a", group: "hq/sz"},
		spec{name: "hn-a", group: "hq/hn"},
	)
	hq := sites["hq-a"]
	release := func(tag string) (startedRollout, string) {
		digest := hq.push("prod/web:"+tag, image(1<<10, 1))
		canary := fmt.Sprintf(`{name: canary, groups: [hq/sz], soak: 10m, onFailure: rollback, gates: {during: [
			{check: {url: "%[1]s/ready"}},
			{prometheus: {url: %[1]q, successCondition: "result[0] < 0.01",
			  query: 'errors{group=~"${groups}", version=~"${version}", from="${previousVersion}"}'}}]}}`, prometheus)
		return hq.promote("prod/web:"+tag, "live", canary, lastWave), digest
	}
	hq.push("prod/web:1.0", image(1<<10, 1))
	hq.promote("prod/web:1.0", "live", lastWave).waitEnded("succeeded")

	// Single bad answers are tolerated.
	p, good := release("1.1")
	p.waitPhase("soaking", 0)
	badAnswers.Store(2)
	time.Sleep(10 * time.Minute)
	p.waitEnded("succeeded")
	if got, want := lastQuery.Load(), `errors{group=~"(?:hq/sz)", version=~"(?:1\\.1)", from="1.0"}`; got != want {
		t.Errorf("the query is %s, want %s", got, want)
	}

	p, _ = release("1.2")
	p.waitPhase("soaking", 0)
	must(t, checkContains(p.document().Text(view.Style{}), "during the wave: check"))
	badAnswers.Store(1000)
	time.Sleep(2 * time.Minute)
	p.waitEnded("rolled-back")
	must(t, checkContains(p.document().Reason, "the success condition does not hold"))
	sites["sz-a"].waitServes(liveRef, good)
	sites["hn-a"].requireKeepsServing(liveRef, good)
}

// requireKeepsServing checks that a site still serves an image after some minutes.
func (s *site) requireKeepsServing(ref, digest string) {
	s.t.Helper()
	time.Sleep(3 * time.Minute)
	if got := s.digestOf(ref); got != digest {
		s.t.Fatalf("%s is %q, want %q", ref, got, digest)
	}
}
