package agent

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/wait"
)

const healthyCanary = "{name: canary, groups: [hq/sz], await: healthy, soak: 90s, deadline: 10m, onFailure: rollback}"

// playedCluster reports to a site every five seconds what the test has said last.
type playedCluster struct {
	images atomic.Pointer[[]*adminv1.ReportedImage] // nil: it is silent
}

// playCluster starts a cluster in which a digest of prod/web is healthy.
func (s *site) playCluster(name, digest string) *playedCluster {
	c, client := &playedCluster{}, s.admin
	c.runs(digest, "healthy")
	s.t.Cleanup(wait.Repeat(s.t.Context(), 5*time.Second, func() {
		images := c.images.Load()
		if images == nil {
			return
		}
		ctx, cancel := context.WithTimeout(s.t.Context(), 5*time.Second)
		defer cancel()
		req := &adminv1.ReportClusterRequest{Cluster: name, Images: *images, Ttl: durationpb.New(15 * time.Second)}
		if len(*images) > 0 && (*images)[0].Workload != "" {
			req.Workloads = *images
		}
		_, _ = client.ReportCluster(ctx, req) // the next report repeats it
	}))
	return c
}

func (c *playedCluster) runs(digest, state string, others ...*adminv1.ReportedImage) {
	web := &adminv1.ReportedImage{Name: "registry.example.com/prod/web:live", Digest: digest, State: state}
	if state == "failing" {
		web.Reason = "CrashLoopBackOff"
	}
	images := append(others, web)
	c.images.Store(&images)
}

func (c *playedCluster) fallSilent() { c.images.Store(nil) }

// waitRunning waits until a rollout has a state of what runs in a group. An empty state means that it has none.
func (p startedRollout) waitRunning(group, state string) {
	p.hq.t.Helper()
	p.waitUntil(group+" runs it as "+state, func(r *catalogv1.Rollout) error {
		for _, g := range r.GetGroups() {
			if g.GetGroup() == group && g.GetRunning().GetState() == state {
				return nil
			}
		}
		return fmt.Errorf("the rollout is %s: %v", r.GetPhase(), r.GetGroups())
	})
}

// TestAwait_Good: a wave waits for each cluster that runs the repository, and for no other.
func TestAwait_Good(t *testing.T) { inWorld(t, testAwaitGood) }

func testAwaitGood(t *testing.T) {
	c := startTwoCities(t)
	east, west := c.sz.playCluster("east", c.old), c.sz.playCluster("west", c.old)
	c.sz.playCluster("empty", c.old).images.Store(&[]*adminv1.ReportedImage{})
	p := c.hq.promote("prod/web:2", "live", healthyCanary, lastWave)
	p.waitGroupPhase("hq/sz", "running", "not deployed in cluster east")
	east.runs(c.release, "healthy")
	p.waitGroupPhase("hq/sz", "running", "not deployed in cluster west")
	west.runs(c.release, "starting")
	time.Sleep(3 * time.Minute)
	p.waitGroupPhase("hq/sz", "running", "starting in cluster west")
	west.runs(c.release, "healthy")
	p.waitPhase("succeeded", 2)
	p.waitRunning("hq/sz", "healthy")
	c.hn.waitServes(liveRef, c.release)
}

// TestAwait_Bad: a release that fails at its canary is rolled back within seconds, and reaches no other group.
func TestAwait_Bad(t *testing.T) {
	for _, when := range []string{"at once", "at its pull", "in the soak", "after its wave"} {
		t.Run(when, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				c := startTwoCities(t)
				defer forbidImage(liveRef, c.release, c.hn)()
				cluster, failing := c.sz.playCluster("east", c.old), c.release
				p := c.hq.promote("prod/web:2", "live", healthyCanary, `{name: all, groups: ["**"], gates: {before: [{approval: {}}]}}`)
				c.sz.waitServes(liveRef, c.release)
				switch when {
				case "at its pull":
					failing = ""
				case "in the soak":
					cluster.runs(c.release, "healthy")
					p.waitPhase("soaking", 0)
				case "after its wave":
					cluster.runs(c.release, "healthy")
					p.waitPhase("awaiting-approval", 1)
				}
				began := time.Now()
				cluster.runs(failing, "failing")
				p.waitEnded("rolled-back")
				if took := time.Since(began); took > 15*time.Second {
					t.Errorf("the rollback took %v", took)
				}
				c.sz.waitServes(liveRef, c.old)
				cluster.runs(c.old, "healthy")
				p.waitRunning("hq/sz", "")
				must(t, checkContains(p.document().Reason, "CrashLoopBackOff"))
			})
		})
	}
}

// TestAwait_Silence: the soak stops while nobody would hear of a failure, and continues afterwards.
func TestAwait_Silence(t *testing.T) { inWorld(t, testAwaitSilence) }

func testAwaitSilence(t *testing.T) {
	c := startTwoCities(t)
	cluster := c.sz.playCluster("east", c.release)
	p := c.hq.promote("prod/web:2", "live", strings.Replace(healthyCanary, "90s", "3m", 1))
	p.waitPhase("soaking", 0)
	cluster.fallSilent()
	time.Sleep(5 * time.Minute)
	p.waitGroupPhase("hq/sz", "running", "its reporter is silent")
	cluster.runs(c.release, "healthy")
	p.waitGroupPhase("hq/sz", "succeeded")

	bringBack := c.loseCanary("silent")
	time.Sleep(15 * time.Minute)
	p.waitDecisions("hq/sz is offline")
	bringBack()
	p.waitGroupPhase("hq/sz", "succeeded")
	p.waitPhase("soaking", 0)
	time.Sleep(3 * time.Minute)
	p.waitPhase("succeeded", 1)
}

// TestAwait_Deadline: a reporter that stays silent fails its group.
func TestAwait_Deadline(t *testing.T) { inWorld(t, testAwaitDeadline) }

func testAwaitDeadline(t *testing.T) {
	c := startTwoCities(t)
	cluster := c.sz.playCluster("east", c.release)
	p := c.hq.promote("prod/web:2", "live", "{name: canary, groups: [hq/sz], await: healthy, soak: 1m, deadline: 1m}", lastWave)
	p.waitPhase("soaking", 0)
	cluster.fallSilent()
	p.waitGroupPhase("hq/sz", "failed", "not healthy within 1m0s", "silent")

	// One good report proves nothing, so only a retry ends the failure.
	cluster.runs(c.release, "healthy")
	p.waitRunning("hq/sz", "healthy")
	p.waitGroupPhase("hq/sz", "failed")
	_, err := c.hq.admin.SteerRollout(t.Context(), &adminv1.SteerRolloutRequest{Id: p.id, Verb: "retry", Group: "hq/sz"})
	must(t, err)
	p.steer("resume")
	p.waitPhase("succeeded", 2)
}

func awaitingPlan(groups string) []byte {
	return []byte("apiVersion: fanout/v1\nkind: Plan\nmetadata: {name: p}\nspec: {waves: [{name: w, await: healthy, groups: " + groups + "}]}")
}

// TestAwait_NoReporter: the preview names the groups that can't report, and their wave waits for them.
func TestAwait_NoReporter(t *testing.T) { inWorld(t, testAwaitNoReporter) }

func testAwaitNoReporter(t *testing.T) {
	c := startTwoCities(t)
	req := &adminv1.StartRolloutRequest{Refs: []string{"prod/web:2"}, As: "live", Plan: awaitingPlan("[hq/sz, hq/hn]")}
	_, err := c.hq.admin.StartRollout(t.Context(), req)
	must(t, checkContains(fmt.Sprint(err), "none of its groups has a reporter"))

	c.sz.playCluster("east", c.release)
	time.Sleep(time.Minute)
	got, err := c.hq.admin.StartRollout(t.Context(), req)
	must(t, err)
	must(t, checkContains(fmt.Sprint(got.GetWarnings()), "no reporter: hq/hn;"))
	p := startedRollout{c.hq, got.GetRollout().GetId()}
	p.waitGroupPhase("hq/hn", "running", "has no reporter")
	p.skip("hq/hn")
	p.waitPhase("succeeded", 1)
}

// TestAwait_OnlyManifests: the pods of an image that has only got another tag prove nothing.
func TestAwait_OnlyManifests(t *testing.T) { inWorld(t, testAwaitOnlyManifests) }

func testAwaitOnlyManifests(t *testing.T) {
	c := startTwoCities(t)
	c.hq.setStagedPolicy()
	same := image(1<<10, 3)
	web := c.hq.push("prod/web:3", same)
	c.hq.promote("prod/web:3", "", lastWave).waitEnded("succeeded")
	cluster := c.sz.playCluster("east", web)
	c.hq.push("prod/web:4", same)
	manifests := c.hq.push("prod/manifests:4", image(1<<10, 4))
	time.Sleep(time.Minute)

	got, err := c.hq.admin.StartRollout(t.Context(),
		&adminv1.StartRolloutRequest{Refs: []string{"prod/web:4", "prod/manifests:4"}, Plan: awaitingPlan("[hq/sz]")})
	must(t, err)
	p := startedRollout{c.hq, got.GetRollout().GetId()}
	time.Sleep(time.Minute)
	p.waitGroupPhase("hq/sz", "running", "no cluster reports a digest that this release changes")
	cluster.runs(web, "healthy", &adminv1.ReportedImage{Name: "prod/manifests", Digest: manifests, State: "healthy"})
	p.waitPhase("succeeded", 1)
}

// TestAwait_Hotfix: a fix of one image does not take along another that the canary already has, and that still fails.
func TestAwait_Hotfix(t *testing.T) { inWorld(t, testAwaitHotfix) }

func testAwaitHotfix(t *testing.T) {
	c := startTwoCities(t)
	c.hq.promote("prod/web:2", "live", canaryWave).waitEnded("succeeded")
	api := &adminv1.ReportedImage{Name: "prod/api", Digest: c.hq.push("prod/api:3", image(1<<10, 3)), State: "healthy"}
	cluster := c.sz.playCluster("east", c.old)
	cluster.runs(c.release, "failing", api)
	time.Sleep(time.Minute)
	got, err := c.hq.admin.StartRollout(t.Context(),
		&adminv1.StartRolloutRequest{Refs: []string{"prod/web:2", "prod/api:3"}, As: "live", Plan: awaitingPlan("[hq/sz]")})
	must(t, err)
	p := startedRollout{c.hq, got.GetRollout().GetId()}
	p.waitGroupPhase("hq/sz", "running", "CrashLoopBackOff")
	cluster.runs(c.release, "healthy", api)
	p.waitPhase("succeeded", 1)
}

// TestAwait_SilentCluster: a healthy cluster does not speak for a silent one that had the product, and the preview says so.
func TestAwait_SilentCluster(t *testing.T) { inWorld(t, testAwaitSilentCluster) }

func testAwaitSilentCluster(t *testing.T) {
	c := startTwoCities(t)
	c.sz.playCluster("east", c.release)
	for name, images := range map[string][]*adminv1.ReportedImage{"west": {{Name: "prod/web", Digest: c.old, State: "healthy"}}, "kiosk": nil} {
		_, err := c.sz.admin.ReportCluster(t.Context(), &adminv1.ReportClusterRequest{Cluster: name, Images: images, Ttl: durationpb.New(time.Second)})
		must(t, err)
	}
	time.Sleep(time.Minute)
	got, err := c.hq.admin.StartRollout(t.Context(),
		&adminv1.StartRolloutRequest{Refs: []string{"prod/web:2"}, As: "live", Plan: awaitingPlan("[hq/sz]")})
	must(t, err)
	must(t, checkContains(fmt.Sprint(got.GetWarnings()), "silent: west in hq/sz;"))
	p := startedRollout{c.hq, got.GetRollout().GetId()}
	p.waitGroupPhase("hq/sz", "running", "west: its reporter is silent")
	_, err = c.sz.admin.ReportCluster(t.Context(), &adminv1.ReportClusterRequest{Cluster: "west", Retire: true})
	must(t, err)
	p.waitPhase("succeeded", 1)
}

// TestAwait_ShortOutage: a group that was away for a moment must still become healthy.
func TestAwait_ShortOutage(t *testing.T) { inWorld(t, testAwaitShortOutage) }

func testAwaitShortOutage(t *testing.T) {
	c := startTwoCities(t)
	c.hn.playCluster("east", c.release)
	c.sz.playCluster("east", c.old)
	p := c.hq.promote("prod/web:2", "live", "{name: both, groups: [hq/sz, hq/hn], await: healthy, soak: 10m}")
	p.waitGroupPhase("hq/sz", "running", "not deployed")
	bringBack := c.loseCanary("offline")
	p.waitPhase("soaking", 0)
	bringBack()
	p.waitGroupPhase("hq/sz", "running", "not deployed")
}

// TestAwait_Restarts: no restart on the way ends a soak early, or hides a failure.
func TestAwait_Restarts(t *testing.T) { inWorld(t, testAwaitRestarts) }

func testAwaitRestarts(t *testing.T) {
	sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd-a", group: "hq/gd"},
		spec{name: "sz-a", group: "hq/gd/sz"}, spec{name: "sz-b", group: "hq/gd/sz"}, spec{name: "sz-c", group: "hq/gd/sz"})
	hq := sites["hq-a"]
	release := hq.push("prod/web:2", image(1<<10, 2))
	hq.waitDeliveredEverywhere("prod/web:2", release)
	cluster := sites["sz-c"].playCluster("east", release)
	p := hq.promote("prod/web:2", "live", "{name: canary, groups: [hq/gd/sz], await: healthy, soak: 20m}", lastWave)
	p.waitPhase("soaking", 0)
	for _, name := range []string{"sz-a", "sz-b", "gd-a", "hq-a"} {
		sites[name].stop()
		time.Sleep(time.Minute)
		sites[name].start()
		time.Sleep(time.Minute)
		p.waitGroupPhase("hq/gd/sz", "succeeded")
	}
	p.waitPhase("soaking", 0)
	cluster.runs(release, "failing")
	p.waitGroupPhase("hq/gd/sz", "failed", "CrashLoopBackOff")
}

// TestRunning_AfterRollback: without the key a wave ignores health, but a rollback is followed while the release runs.
func TestRunning_AfterRollback(t *testing.T) { inWorld(t, testRunningAfterRollback) }

func testRunningAfterRollback(t *testing.T) {
	c := startTwoCities(t)
	cluster := c.sz.playCluster("east", c.old)
	cluster.runs(c.release, "failing")
	p := c.hq.promote("prod/web:2", "live", "{name: canary, groups: [hq/sz], soak: 1m}", lastWave)
	p.waitPhase("succeeded", 2)
	p.waitRunning("hq/sz", "failing")
	p.steer("rollback")
	time.Sleep(61 * time.Minute)
	p.waitRunning("hq/sz", "failing")
	p.waitRunning("hq/hn", "")
	bringBack := c.loseCanary("offline")
	p.waitRunning("hq/sz", "unknown")
	bringBack()
	p.waitRunning("hq/sz", "failing")
	c.hq.promote("prod/web:2", "live", canaryWave) // the image is wanted again
	p.waitRunning("hq/sz", "")
}

// TestAwait_Flapping: moments of health do not restart the deadline, and short interruptions do not add up to it.
func TestAwait_Flapping(t *testing.T) {
	for _, tt := range []struct {
		healthy, starting time.Duration
		want              string
	}{{10 * time.Second, 40 * time.Second, "rolled-back"}, {40 * time.Second, 20 * time.Second, "succeeded"}} {
		t.Run(tt.want, func(t *testing.T) {
			inWorld(t, func(t *testing.T) {
				c := startTwoCities(t)
				cluster := c.sz.playCluster("east", c.release)
				p := c.hq.promote("prod/web:2", "live",
					"{name: canary, groups: [hq/sz], await: healthy, soak: 3m, deadline: 1m, onFailure: rollback}", lastWave)
				for range 6 {
					cluster.runs(c.release, "starting")
					time.Sleep(tt.starting)
					cluster.runs(c.release, "healthy")
					time.Sleep(tt.healthy)
				}
				p.waitEnded(tt.want)
			})
		})
	}
}
