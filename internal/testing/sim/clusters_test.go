package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// The workloads of this file have clusters, which report what they run.

const (
	reportEvery, reportTTL = 3 * time.Second, 10 * time.Second
	healthSoak             = 30 * time.Second
	// silent stands for the state of a cluster that sends no report.
	silent = ""
	// podLost is healthy just after the loss of a pod. putBack means that the service has another image again.
	podLost, putBack = "lost", "put back"
)

// conduct is how a release behaves at its canary.
type conduct struct {
	what string
	good bool
	// states are those of the first reports after the deployment. Then those of repeats follow for ever.
	states, repeats []string
}

var (
	works          = conduct{"works", true, []string{"starting"}, []string{"healthy"}}
	flapsAndWorks  = conduct{"flaps before it works", true, slices.Repeat([]string{"healthy", "starting", "starting"}, 4), []string{"healthy"}}
	pausesAndWorks = conduct{"is silent for a while", true, append([]string{"healthy"}, slices.Repeat([]string{silent}, 15)...), []string{"healthy"}}
	crashesAtOnce  = conduct{"crashes at once", false, nil, []string{"failing"}}
	crashesInSoak  = conduct{"crashes during the soak", false, slices.Repeat([]string{"healthy"}, 7), []string{"failing"}}
	crashesInLoop  = conduct{"crashes again and again", false, nil, []string{"healthy", "healthy", "failing"}}
	neverReady     = conduct{"never becomes ready", false, nil, []string{"starting"}}
	fallsSilent    = conduct{"falls silent", false, []string{"healthy", "healthy"}, []string{silent}}
	losesOnePod    = conduct{"loses one pod", true, []string{"healthy", "healthy", podLost}, []string{"healthy"}}
	losesPods      = conduct{"keeps losing pods", false, nil, []string{"healthy", "healthy", "healthy", podLost}}
	isRejected     = conduct{"is rejected after its migration", false, []string{"starting"}, []string{putBack}}

	conducts = []conduct{
		works, flapsAndWorks, pausesAndWorks, losesOnePod,
		crashesAtOnce, crashesInSoak, crashesInLoop, neverReady, fallsSilent, losesPods, isRejected,
	}
)

func (c conduct) stateAfter(d time.Duration) string {
	n := int(d / reportEvery)
	if n < len(c.states) {
		return c.states[n]
	}
	return c.repeats[(n-len(c.states))%len(c.repeats)]
}

// provenAfter returns the least time after which the reports of a good release can have covered a whole soak.
func (c conduct) provenAfter() (d time.Duration) {
	var covered, healthyUntil time.Duration
	for ; covered < healthSoak; d += reportEvery {
		if c.stateAfter(d) == "healthy" { // a fault may keep the next reports from arriving
			healthyUntil = d + reportTTL
		}
		if d < healthyUntil {
			covered += reportEvery
		}
	}
	return d
}

// trial is the test of a release at its canary.
type trial struct {
	conduct
	canary   *group
	deployed time.Time // zero until then; guarded by sim.mu
}

// hasPassed reports whether the other groups may get a release now. Headquarters counts the soak until it notices that
// the canary is unreachable, so a fault can hide a gap between healthy reports. s.mu is held.
func (s *sim) hasPassed(x *trial) bool {
	if !x.good || x.deployed.IsZero() {
		return false
	}
	soaked := time.Since(x.deployed)
	isHealthyAgain := soaked >= max(healthSoak, time.Duration(len(x.states))*reportEvery)
	return soaked >= x.provenAfter() || s.excused(gapUnnoticed, isHealthyAgain && x.canary.pathImpairedSince(x.deployed))
}

// waitsForLostReports reports whether the rollout waits for a person, because a fault has taken the few reports that its
// canary sent before it fell silent. The group then knows only that the cluster ran nothing. s.mu is held.
func (x *rollout) waitsForLostReports() bool {
	test := x.trial
	if test == nil || test.deployed.IsZero() || test.repeats[0] != silent {
		return false
	}
	isUnused := func(g *catalogv1.RolloutGroup) bool {
		return g.GetAwaited() && g.GetRunning().GetState() == running.Unused
	}
	waits := x.state.GetPhase() == catalog.RolloutRunning && slices.ContainsFunc(x.state.GetGroups(), isUnused)
	return waits && x.excused(reportsLost, test.canary.impairedSince(test.deployed))
}

// report sends the report of the only cluster of a group. One action at a time uses it.
func (g *group) report(images ...*adminv1.ReportedImage) error {
	req := &adminv1.ReportClusterRequest{Cluster: "shop", Images: images, Ttl: durationpb.New(reportTTL)}
	if len(images) > 0 && images[0].Workload != "" {
		req.Images, req.Workloads = images[:1], images
	}
	_, err := ask(g, (*process).ReportCluster, req)
	return err
}

// undeploy ends what the cluster of a group runs.
func (s *sim) undeploy(g *group) {
	s.command(g, "report that nothing runs", func() error { return g.report() })
	s.locked(func() { g.deployed = nil })
}

// reported returns an image as a runtime reports it that knows only its own platform.
func (img *image) reported(state string) *adminv1.ReportedImage {
	digest := img.top.Digest
	if len(img.parts) > 0 {
		digest = img.parts[0].Digest
	}
	return &adminv1.ReportedImage{Name: img.repo, Digest: digest, State: state}
}

// workloads returns a release's service. Beside it are its migration, which must not speak for it, and failures of an earlier
// image, which must not count against it.
func (c conduct) workloads(img *image, deployed time.Time) []*adminv1.ReportedImage {
	earlier := "sha256:" + strings.Repeat("0", 64)
	service, migration := img.reported(c.stateAfter(time.Since(deployed))), img.reported("healthy")
	service.Workload, migration.Workload, migration.Role = "web", "migrate", running.Job
	switch service.State {
	case putBack:
		service.State, service.Digest = "healthy", earlier
	case podLost:
		service.State = "healthy"
	}
	for d := time.Duration(0); d <= time.Since(deployed); d += reportEvery {
		if c.stateAfter(d) == podLost {
			service.LastLoss = timestamppb.New(deployed.Add(d))
		}
	}
	return []*adminv1.ReportedImage{service, migration,
		{Workload: "nightly", Role: running.Job, Name: img.repo, Digest: earlier, State: "failing"},
		{Workload: "web", Role: running.Present, Name: img.repo, Digest: earlier, State: "starting"},
	}
}

// checkFalseAlarm checks a group that has failed. A fault can let a good release miss its deadline, but never makes it look bad.
// s.mu is held.
func (x *rollout) checkFalseAlarm(g *catalogv1.RolloutGroup) {
	if x.trial == nil || !x.trial.good || g.GetGroup() != x.trial.canary.path {
		return
	}
	if g.GetRunning().GetState() == running.Failing || g.GetSoakRestarts() > 1 {
		x.violated("false alarm: rollout %s blames a release that %s: %s", x.id, x.trial.what, g.GetReason())
	}
}

// isBrief reports whether the cluster soon stops to report the release.
func (c conduct) isBrief() bool {
	return c.repeats[0] == silent || c.repeats[0] == putBack
}

// hasReleased reports whether the rollout has given the release to a group.
func (x *rollout) hasReleased(to *group) bool {
	return slices.ContainsFunc(x.stored().GetGroups(), func(g *catalogv1.RolloutGroup) bool {
		return g.GetGroup() == to.path && g.GetReleased() != nil
	})
}

// runCanary runs a cluster that deploys a release when a tag shows it. After stop, the cluster runs nothing.
//
// The tag may still show the image from an earlier rollout. A brief release then waits for this one, which could otherwise
// not know that it ever ran.
func (s *sim) runCanary(rollout *rollout, img *image) (stop func()) {
	x, live := rollout.trial, rollout.items[0].target
	s.command(x.canary, "report the cluster", func() error { return x.canary.report() })
	report := func(images ...*adminv1.ReportedImage) { // the next report replaces a lost one
		began := time.Now()
		err := x.canary.report(images...)
		s.locked(func() { s.checkError(x.canary, "report", began, err) })
	}
	var stopped atomic.Bool
	var reporter sync.WaitGroup
	reporter.Add(1)
	s.background.Go(func() {
		defer reporter.Done()
		shows := func(t *site) bool { return t.shows(live) == img.top.Digest }
		isDue := func() bool {
			isShown := slices.ContainsFunc(withRegistry(x.canary.sites), shows)
			return isShown && (!x.isBrief() || rollout.hasReleased(x.canary))
		}
		for ; !stopped.Load() && !isDue(); s.sleep(reportEvery) {
			report()
		}
		deployed := time.Now()
		s.locked(func() {
			x.deployed = deployed
			x.canary.deployed = img
		})
		s.say("%s deploys %s, which %s", x.canary.path, short(img.top.Digest), x.what)
		for ; !stopped.Load(); s.sleep(reportEvery) {
			if x.stateAfter(time.Since(deployed)) != silent {
				report(x.workloads(img, deployed)...)
			}
		}
	})
	return func() {
		stopped.Store(true)
		reporter.Wait()
		s.undeploy(x.canary)
	}
}

const healthPlan = `apiVersion: fanout/v1
kind: Plan
metadata: {name: health}
spec:
  waves:
  - {name: headquarters, groups: [hq], onOffline: wait}
  - {name: canary, groups: [%s], await: healthy, soak: %s, deadline: 90s, onFailure: %s}
  - {name: all, groups: ["**"]}
`

// promoteToCluster promotes an image with a wave that awaits its health.
func promoteToCluster(s *sim, r *rand.Rand) action {
	x, channel := &trial{conduct: pick(r, conducts...), canary: pick(r, s.groups[1:]...)}, pick(r, "live", "stable")
	what := fmt.Sprintf("promote an image to %s, and await its health at %s, where it %s", channel, x.canary.path, x.what)
	reachesCanary := func(img *image) bool { return !isSecret(img.repo) && s.givenTo(s.hq())(img) }
	a := s.onImage(r, what, reachesCanary, func(img *image) { s.promoteWithTrial(r, x, img, channel) })
	a.locks = []string{x.canary.path + " cluster"}
	return a
}

// promoteWithTrial promotes an image with a plan that awaits its health. A good one must reach all groups, and a bad one must be
// rolled back without a person.
func (s *sim) promoteWithTrial(r *rand.Rand, test *trial, img *image, channel string) {
	x := s.newRollout(r, test.canary).add(img, s.pickTag(r, img), channel)
	x.trial, x.mayGoBack = test, !test.good
	onFailure := "rollback"
	if test.good {
		onFailure = "pause" // checkPause then asks for a fault that explains the failure
	}
	stop := s.runCanary(x, img)
	s.sleep(reportEvery) // until headquarters knows that the canary has a reporter
	if x.promote(&adminv1.StartRolloutRequest{Plan: fmt.Appendf(nil, healthPlan, test.canary.path, healthSoak, onFailure)}) {
		x.follow(0)
	}
	if !test.good && x.stored().GetPhase() == catalog.RolloutRolledBack {
		s.reach(badReleaseStopped)
	}
	stop()
}

// runImage lets a cluster run an image of its group, whatever becomes of its tags, while the registries collect garbage.
func runImage(s *sim, r *rand.Rand) action {
	g, collections := pick(r, s.groups[1:]...), 1+r.IntN(3)
	what := fmt.Sprintf("run an image at %s during %d collections", g.path, collections)
	isThere := func(img *image) bool { return g.demands(img.repo) && g.sites[0].showsImage(img) }
	a := s.onImage(r, what, isThere, func(img *image) {
		stop := s.run(g, img)
		end := s.touch(img, verbRun)
		s.collectWhileRunning(g, collections)
		end()
		stop()
	})
	a.locks = []string{g.path + " cluster"}
	if len(g.sites) == 1 { // it forgets its clusters with its data
		a.locks = append(a.locks, shared(g.path+" data"))
	}
	return a
}

// showsImage reports whether the site has an image under a tag that nobody has changed since. s.mu is held.
func (t *site) showsImage(img *image) bool {
	return slices.ContainsFunc(t.s.allRefs(), func(f *ref) bool {
		return f.last(t.group) == img.top.Digest && t.shows(f) == img.top.Digest
	})
}

// run reports once that an image runs. Each site must keep it that has heard of that, and still has it then.
func (s *sim) run(g *group, img *image) (stop func()) {
	running := img.reported("healthy")
	s.locked(func() { g.deployed = img })
	s.command(g, "report "+img.String(), func() error { return g.report(running) })
	s.say("%s runs %s", g.path, img)
	s.sleep(inFlight + time.Second)
	isReported := func(snap *catalog.Snapshot) bool {
		return slices.ContainsFunc(snap.Clusters(), func(c *catalogv1.Cluster) bool {
			return slices.ContainsFunc(c.GetImages(), func(i *catalogv1.ClusterImage) bool { return i.GetDigest() == running.GetDigest() })
		})
	}
	s.locked(func() {
		for _, t := range withRegistry(g.sites) {
			hasImage := t.showsImage(img) && !s.excused(purgeUnderWay, t.mayPurge(img))
			if hasImage && !s.excused(reportMissed, g.impairedSince(time.Now()) && !t.knows(isReported)) {
				t.runs = img
			}
		}
	})
	return func() {
		s.locked(func() {
			for _, t := range g.sites {
				t.runs = nil
			}
		})
		s.undeploy(g)
	}
}

// collectWhileRunning collects the garbage of a group several times. Three times last longer than short holds.
func (s *sim) collectWhileRunning(g *group, times int) {
	for range times {
		s.sleep(embeddedGrace + 10*time.Second)
		for _, t := range withRegistry(g.sites) {
			t.collect(0)
		}
	}
}

// checkRunning checks that the site still has the image that a cluster runs. s.mu is held.
func (t *site) checkRunning() {
	if t.runs == nil {
		return
	}
	if err := t.lacks(t.runs); err != nil {
		t.s.violated("what runs, stays: %v", err)
	}
}

func startWithCanary(s *sim) (*group, pipeline) {
	hq := s.addGroup(nil, "hq", groupSpec{registries: 1})
	canary := s.addGroup(s.addGroup(hq, "province", groupSpec{registries: 1}), "city", groupSpec{registries: 1, harbor: true})
	s.start()
	return canary, newPipeline(s, stagedProject+"web")
}

func TestWavesAwaitHealth(t *testing.T) {
	scenario(t, func(s *sim) {
		canary, p := startWithCanary(s)
		for _, c := range conducts {
			s.promoteWithTrial(p.r, &trial{conduct: c, canary: canary}, p.build(), "live")
		}
		s.converge()
	})
}

// TestCrashBehindASilentLink lets a release crash near the end of its soak, before anybody has noticed that the canary's link
// drops all packets.
func TestCrashBehindASilentLink(t *testing.T) {
	scenario(t, func(s *sim) {
		canary, p := startWithCanary(s)
		x := &trial{conduct: crashesInSoak, canary: canary}
		s.background.Go(func() {
			for crashes := false; !crashes; s.sleep(100 * time.Millisecond) {
				s.locked(func() {
					crashes = !x.deployed.IsZero() && x.stateAfter(time.Since(x.deployed)+time.Second) == "failing"
				})
			}
			defer s.disturb(canary)()
			canary.uplink.Silence()
			s.sleep(time.Minute)
			canary.uplink.Heal()
		})
		s.promoteWithTrial(p.r, x, p.build(), "live")
		s.converge()
	})
}

func TestRunningImageStays(t *testing.T) {
	scenario(t, func(s *sim) {
		s.holds = time.Minute
		city, p := startWithCanary(s)
		f := s.ref("app/web:latest")
		move := func() { s.push(p.r, f, s.newImage(p.r, f, 1<<10)) }
		for _, loseTag := range []func(){move, func() { s.unpublish(f) }} {
			img := s.newImage(p.r, f, 1<<10)
			s.push(p.r, f, img)
			s.converge()
			stop := s.run(city, img)
			loseTag()
			s.collectWhileRunning(city, 4)
			stop()
		}
		s.checkHoldsEnd()
	})
}
