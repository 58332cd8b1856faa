package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
)

// The workloads of this file have clusters, which report what they run.

const (
	reportEvery, reportTTL = 3 * time.Second, 10 * time.Second
	healthSoak             = 30 * time.Second
	// silent stands for the state of a cluster that sends no report.
	silent = ""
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

	conducts = []conduct{works, flapsAndWorks, pausesAndWorks, crashesAtOnce, crashesInSoak, crashesInLoop, neverReady, fallsSilent}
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

// forbids reports whether a group must not show the release now. x may be nil. s.mu is held.
func (x *trial) forbids(g *group) bool {
	if x == nil || g == x.canary || g.parent == nil {
		return false
	}
	return !x.good || x.deployed.IsZero() || time.Since(x.deployed) < x.provenAfter()
}

// report sends the report of the only cluster of a group. One action at a time uses it.
func (g *group) report(images ...*adminv1.ReportedImage) error {
	req := &adminv1.ReportClusterRequest{Cluster: "shop", Images: images, Ttl: durationpb.New(reportTTL)}
	_, err := ask(g, (*process).ReportCluster, req)
	return err
}

// reported returns an image as a runtime reports it that knows only its own platform.
func (img *image) reported(state string) *adminv1.ReportedImage {
	digest := img.top.Digest
	if len(img.parts) > 0 {
		digest = img.parts[0].Digest
	}
	return &adminv1.ReportedImage{Name: img.repo, Digest: digest, State: state}
}

// runCanary runs a cluster that deploys a release when a tag shows it. After stop, the cluster runs nothing.
func (s *sim) runCanary(live *ref, img *image) (stop func()) {
	x := img.trial
	var stopped atomic.Bool
	var reporter sync.WaitGroup
	reporter.Add(1)
	s.background.Go(func() {
		defer reporter.Done()
		shows := func(t *site) bool { return t.shows(live) == img.top.Digest }
		for ; !stopped.Load() && !slices.ContainsFunc(withRegistry(x.canary.sites), shows); s.sleep(reportEvery) {
			_ = x.canary.report() // the next report replaces a lost one
		}
		deployed := time.Now()
		s.locked(func() { x.deployed = deployed })
		s.say("%s deploys %s, which %s", x.canary.path, short(img.top.Digest), x.what)
		for ; !stopped.Load(); s.sleep(reportEvery) {
			if state := x.stateAfter(time.Since(deployed)); state != silent {
				_ = x.canary.report(img.reported(state))
			}
		}
	})
	return func() {
		stopped.Store(true)
		reporter.Wait()
		s.until(x.canary.path+" runs nothing", func() error { return x.canary.report() })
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

func releaseToCluster(s *sim, r *rand.Rand) action {
	repo := stagedProject + pick(r, "till", "door")
	x := &trial{conduct: pick(r, conducts...), canary: pick(r, s.groups[1:]...)}
	what := fmt.Sprintf("release %s, and await its health at %s, where it %s", repo, x.canary.path, x.what)
	return action{what: what, locks: []string{repo, x.canary.path + " cluster"}, do: func() { pipeline{s, r, repo}.releaseAfter(x) }}
}

// releaseAfter promotes a build with a plan that awaits its health. A good one must reach all groups, and a bad one must be
// rolled back without a person.
func (p pipeline) releaseAfter(x *trial) {
	live, build := p.channel("live"), p.build()
	before, digest := p.current(live), p.current(build)
	var img *image
	p.locked(func() {
		img = p.images[digest]
		img.trial = x
	})
	stop := p.runCanary(live, img)
	onFailure, end := "pause", "succeeded" // a fault may fail a delivery, and a person then tries again
	if x.good {
		p.expect(live, digest, p.groups...)
	} else {
		onFailure, end = "rollback", "rolled-back"
		p.expect(live, digest, p.hq(), x.canary)
		p.expect(live, before, p.groups...)
	}
	plan := fmt.Appendf(nil, healthPlan, x.canary.path, healthSoak, onFailure)
	p.awaitPhase(p.promote(&adminv1.StartRolloutRequest{Refs: []string{build.name}, As: live.tag, Plan: plan, RolloutId: p.newID()}), end)
	p.settle(live)
	stop()
}

func runOldImage(s *sim, r *rand.Rand) action {
	g, deleted := pick(r, s.groups[1:]...), r.IntN(3) == 0
	what := fmt.Sprintf("run an image at %s, move its tag or delete it: %v, and collect garbage", g.path, deleted)
	// A group of one member forgets its clusters with its data.
	locks := []string{"app/kiosk", g.path + " cluster", g.path + " data"}
	return action{what: what, locks: locks, do: func() { s.runOldImage(r, g, deleted) }}
}

// runOldImage lets a cluster run an image that loses its tag. Its reporter is silent after one report.
func (s *sim) runOldImage(r *rand.Rand, g *group, deleted bool) {
	f, sites := s.ref("app/kiosk:main"), withRegistry(g.sites)
	img := s.newImage(r, f, 1<<10)
	follows := func() error {
		want := s.current(f)
		return unless(!slices.ContainsFunc(sites, func(t *site) bool { return t.shows(f) != want }), "a member does not")
	}
	s.pushOrPublish(r, f, img)
	s.until(g.path+" shows "+f.name, follows)
	s.until(g.path+" takes a report", func() error { return g.report(img.reported("healthy")) })
	s.locked(func() {
		for _, t := range sites {
			if t.shows(f) == img.top.Digest {
				t.runs = img
			}
		}
	})
	if deleted {
		s.unpublish(f, f.name)
	} else {
		s.pushOrPublish(r, f, s.newImage(r, f, 1<<10))
	}
	s.until(g.path+" follows "+f.name, follows)
	for range 3 { // until short holds have ended
		for _, t := range sites {
			t.collect(0)
		}
		s.sleep(2 * embeddedGrace)
	}
	s.locked(func() {
		for _, t := range sites {
			t.runs = nil
		}
	})
	s.until(g.path+" runs nothing", func() error { return g.report() })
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
	return canary, pipeline{s, rand.New(rand.NewPCG(1, 1)), stagedProject + "till"}
}

func TestWavesAwaitHealth(t *testing.T) {
	scenario(t, func(s *sim) {
		canary, p := startWithCanary(s)
		for _, c := range conducts {
			p.releaseAfter(&trial{conduct: c, canary: canary})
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
		p.releaseAfter(x)
		s.converge()
	})
}

func TestRunningImageStays(t *testing.T) {
	scenario(t, func(s *sim) {
		s.holds = time.Minute
		city, p := startWithCanary(s)
		s.runOldImage(p.r, city, false)
		s.runOldImage(p.r, city, true)
		s.checkHoldsEnd()
	})
}
