package kubereport

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
)

// These tests play the manual's plan in virtual time. The reporter's rules, the group's rules and the catalog are real. The test
// stands in for Kubernetes, and carries the answers to the catalog.

const (
	canaryGroup   = "hq/guangdong/shenzhen"
	pullTime      = 25 * time.Second // until a pod is ready
	queryInterval = 30 * time.Second
)

// defect changes the objects of a city that has deployed a bad release some time ago.
type defect func(c *city, age time.Duration)

// crashesEvery lets all pods crash after they have run for some time, with the kubelet's pauses.
func crashesEvery(life time.Duration, exitCode int) defect {
	return func(c *city, _ time.Duration) {
		for i := range c.pods {
			started, pause := c.deployed, time.Duration(0)
			for started.Add(life).Before(c.now) {
				c.crash(&c.pods[i], started, started.Add(life), pause, exitCode)
				started, pause = started.Add(life+pause), min(max(10*time.Second, 2*pause), 5*time.Minute)
			}
		}
	}
}

func waitsWith(reason string) defect {
	return func(c *city, _ time.Duration) {
		for i := range c.pods {
			setReady(&c.pods[i], false, c.deployed)
			state := &c.pods[i].Status.ContainerStatuses[0].State
			state.Running, state.Waiting.Reason = nil, reason
		}
	}
}

func losesReadiness(pods int, after time.Duration) defect {
	return func(c *city, age time.Duration) {
		for i := 0; i < pods && age >= after; i++ {
			setReady(&c.pods[i], false, c.deployed.Add(after))
		}
	}
}

func isEvictedEvery(life time.Duration) defect {
	return func(c *city, age time.Duration) {
		if age >= life {
			p := c.addPod("web", digestB, c.deployed)
			p.Status.Phase, p.Status.Reason = "Failed", "Evicted"
			setReady(p, false, c.deployed.Add(age.Truncate(life)))
		}
	}
}

// isGivenUp never becomes ready, and then gets replaced by something.
func isGivenUp(then func(c *city)) defect {
	return func(c *city, age time.Duration) {
		waitsWith("")(c, age)
		if age > 2*time.Minute {
			c.objects = objects{}
			then(c)
		}
		c.addJob("Complete")
	}
}

var defects = map[string]defect{
	"crashes at once":            crashesEvery(time.Second, 1),
	"ends at once":               crashesEvery(time.Second, 0),
	"crashes after 30s":          crashesEvery(30*time.Second, 1),
	"crashes after 3m":           crashesEvery(3*time.Minute, 1),
	"runs out of memory in 25m":  crashesEvery(25*time.Minute, 137),
	"is stopped by its probe":    crashesEvery(40*time.Second, 0),
	"can't be pulled":            waitsWith("ImagePullBackOff"),
	"lacks a Secret":             waitsWith("CreateContainerConfigError"),
	"never starts":               waitsWith("ContainerCreating"),
	"one pod is never ready":     losesReadiness(1, 0),
	"all hang after 29m":         losesReadiness(4, 29*time.Minute),
	"half hang after 5m":         losesReadiness(2, 5*time.Minute),
	"is evicted every 40s":       isEvictedEvery(40 * time.Second),
	"is evicted every 20m":       isEvictedEvery(20 * time.Minute),
	"its migration fails":        func(c *city, _ time.Duration) { c.addJob("Failed") },
	"its worker stays old":       func(c *city, _ time.Duration) { c.addService("worker", digestA, 1, now) },
	"Helm puts the old one back": isGivenUp(func(c *city) { c.addService("web", digestA, 4, now) }),
	"Helm uninstalls it":         isGivenUp(func(*city) {}),
	"is scaled to zero":          isGivenUp(func(c *city) { c.addService("web", digestB, 0, now) }),
	"only its worker is good": isGivenUp(func(c *city) {
		c.addService("web", digestA, 4, now)
		c.addService("worker", digestB, 1, now)
	}),
}

// city is a group with a cluster, and perhaps with a kiosk that is switched off.
type city struct {
	objects
	memory        *tracker
	stored        []*catalogv1.ClusterWorkload
	now, deployed time.Time

	lacksProduct, hasKiosk, isOff bool
	scalesAt, restartsAt          time.Duration // after the deployment; the first repeats each hour

	// outage is when the city sleeps, or its Harbor restarts.
	outage period
}

// period is a time after the start of the rollout. The zero value is empty.
type period struct{ from, length time.Duration }

func (p period) contains(at time.Time) bool {
	since := at.Sub(now) - p.from
	return since >= 0 && since < p.length
}

func (c *city) isAway(at time.Time) bool { return c != nil && (c.isOff || c.outage.contains(at)) }

func drawCity(r *rand.Rand, isCanary bool) *city {
	within := func(d time.Duration) time.Duration { return time.Duration(r.Int64N(int64(d))) }
	c := &city{memory: newTracker(DefaultGrace), hasKiosk: r.IntN(5) == 0, scalesAt: within(time.Hour), restartsAt: within(2 * time.Hour)}
	if !isCanary {
		c.lacksProduct, c.isOff = r.IntN(10) == 0, r.IntN(30) == 0
		switch r.IntN(5) {
		case 0:
			c.outage = period{from: within(40 * time.Minute), length: within(time.Hour)}
		case 1:
			c.outage = period{from: within(time.Hour), length: 25 * time.Second}
		}
	}
	return c
}

func setReady(p *pod, ready bool, at time.Time) {
	status := "False"
	if ready {
		status = "True"
	}
	p.Status.ContainerStatuses[0].Ready = ready
	p.Status.Conditions = conditions{
		{Type: "Ready", Status: status, LastTransitionTime: at}, {Type: "ContainersReady", Status: status, LastTransitionTime: at},
	}
}

func (c *city) start(p *pod, at time.Time) {
	state := &p.Status.ContainerStatuses[0].State
	state.Running = &struct{ StartedAt time.Time }{at}
	if ready := at.Add(pullTime); ready.Before(c.now) {
		setReady(p, true, ready)
	}
}

func (c *city) crash(p *pod, started, at time.Time, pause time.Duration, exitCode int) {
	setReady(p, false, at)
	s := &p.Status.ContainerStatuses[0]
	s.LastState.Terminated = &termination{ExitCode: exitCode, StartedAt: started, FinishedAt: at}
	if at.Add(pause).Before(c.now) {
		c.start(p, at.Add(pause))
	} else {
		s.State.Running, s.State.Waiting.Reason = nil, "CrashLoopBackOff"
	}
}

func (c *city) addPod(owner, digest string, started time.Time) *pod {
	p := pod{Spec: podSpec{Containers: []container{{Image: "prod/web@" + digest}}}}
	p.Metadata.Name, p.Metadata.Labels = strconv.Itoa(len(c.pods)), map[string]string{"controller-revision-hash": digest}
	p.Metadata.OwnerReferences = []ownerReference{{kindStatefulSet, owner, true}}
	p.Status.StartTime, p.Status.ContainerStatuses = started, make([]containerStatus, 1)
	setReady(&p, false, started)
	c.start(&p, started)
	c.pods = append(c.pods, p)
	return &c.pods[len(c.pods)-1]
}

func (c *city) addController(kind, name, digest string) *controller {
	var x controller
	x.Kind, x.Metadata.Name, x.Status.UpdateRevision = kind, name, digest
	x.Spec.Template.Spec.Containers = []container{{Image: "prod/web@" + digest}}
	c.controllers = append(c.controllers, x)
	return &c.controllers[len(c.controllers)-1]
}

func (c *city) addService(name, digest string, pods int, started time.Time) {
	c.addController(kindStatefulSet, name, digest).Spec.Replicas = pods
	for range pods {
		c.addPod(name, digest, started)
	}
}

func (c *city) addJob(result string) {
	c.addController(kindJob, "migrate", digestB).Status.Conditions = conditions{{Type: result, Status: "True", LastTransitionTime: c.deployed}}
}

// answer returns how the release runs at a time.
func (c *city) answer(t *testing.T, at time.Time, released uint64, bad defect) *catalogv1.Running {
	c.objects, c.now, c.deployed = objects{}, at, cmp.Or(c.deployed, at)
	age := at.Sub(c.deployed)
	if c.lacksProduct {
		c.addService("web", digestA, 0, now)
	} else {
		c.addService("web", digestB, 4, c.deployed)
		for d := c.scalesAt; d < age; d += time.Hour {
			c.controllers[0].Spec.Replicas++
			c.addPod("web", digestB, c.deployed.Add(d))
		}
		if c.restartsAt < age {
			c.crash(&c.pods[3], c.deployed, c.deployed.Add(c.restartsAt), 0, 1)
		}
		if bad != nil {
			bad(c, age)
		}
	}
	shown := func(_, _ string) string { return digestB }
	clusters := []running.Cluster{{Name: "east", CatalogDigest: shown}}
	for _, entry := range c.memory.buildReport(&c.objects, at).Workloads {
		im, err := running.ReadImage(entry)
		if err != nil {
			t.Fatal(err)
		}
		clusters[0].Workloads = append(clusters[0].Workloads, im)
	}
	c.stored = running.Remember(c.stored, clusters[0].Workloads, released)
	if c.hasKiosk {
		clusters = append(clusters, running.Cluster{CatalogDigest: shown, Images: []running.Image{{Repository: "kiosk", Digest: digest1, State: running.Unknown}}})
	}
	return running.Summarize(clusters, running.Subject{Repository: "prod/web", Tag: "live", Digest: digestB, Digests: []string{digestB},
		ReleasedRevision: released, Replaced: []string{digestA}, Same: func(a, b string) bool { return a == b }})
}

// observe returns what headquarters sees of a group. c is nil for a group without a cluster.
func (c *city) observe(t *testing.T, g *catalogv1.RolloutGroup, at time.Time, bad defect) *catalogv1.ObservedGroup {
	seen := &catalogv1.ObservedGroup{Group: g.Group, State: catalog.ObservedDelivered, Confirmed: true}
	switch {
	case c.isAway(at):
		seen.State = catalog.ObservedOffline
		if g.Attempts > 0 {
			seen.Running = &catalogv1.Running{State: running.Unknown}
		}
	case g.Attempts > 0 && c != nil:
		seen.Sites, seen.Running = []string{"a"}, c.answer(t, at, g.ReleasedRevision, bad)
		if state := seen.Running.GetState(); state == running.Failing {
			seen.State = catalog.ObservedFailed
		} else if !running.IsDone(state) {
			seen.State = catalog.ObservedPending
		}
	}
	return seen
}

func manualsPlan(t *testing.T, groups []plan.Group) *catalogv1.Plan {
	page, err := os.ReadFile("../../../../docs/release/deploy.md")
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(page), "# healthy.yaml")
	text, _, _ = strings.Cut(text, "```")
	parsed, err := plan.Parse("healthy.yaml", []byte(text), time.LoadLocation)
	if err != nil {
		t.Fatal(err)
	}
	resolved, _, err := plan.Resolve(parsed, groups)
	if err != nil {
		t.Fatal(err)
	}

	resolved.Waves[0].During = []*catalogv1.Gate{{Kind: &catalogv1.Gate_Check{Check: &catalogv1.Check{
		Url:          "http://prometheus",
		Interval:     durationpb.New(queryInterval),
		Timeout:      durationpb.New(plan.DefaultCheckTimeout),
		FailureLimit: 2,
	}}}}
	return resolved
}

// errorRate reports whether the query during the canary's wave finds too many errors, at a time after the start.
type errorRate func(since time.Duration) (isHigh bool)

// oneSpike is the error rate of a good release.
func oneSpike(since time.Duration) bool { return since == 10*time.Minute }

// errorsOfBadReleases are those of releases whose pods are healthy.
var errorsOfBadReleases = map[string]errorRate{
	"errors from the start":     func(time.Duration) bool { return true },
	"errors after some minutes": func(since time.Duration) bool { return since > 25*time.Minute },
	"errors now and then":       func(since time.Duration) bool { return since%(5*time.Minute) == 0 },
}

// query returns the attempt of the canary's check at a time, or nil if none is due.
func (rate errorRate) query(at time.Time) *catalogv1.ObservedCheck {
	if at.Sub(now)%queryInterval != 0 {
		return nil
	}
	answer := &catalogv1.GateAnswer{Verdict: catalog.AnswerGood}
	if rate(at.Sub(now)) {
		answer.Verdict = catalog.AnswerBad
	}
	return &catalogv1.ObservedCheck{During: true, Answer: answer}
}

// requirePermitted checks the groups that have got the release in one observation. None may start during a pause, and
// one that is away gets the release only when the rollout succeeds.
func requirePermitted(t *testing.T, before, after *catalogv1.Rollout, cities map[string]*city, at time.Time) {
	for i, g := range after.Groups {
		if g.Attempts == before.Groups[i].Attempts || after.Phase == catalog.RolloutSucceeded {
			continue
		}
		if isAway := cities[g.Group].isAway(at); isAway || after.Phase == catalog.RolloutPaused {
			t.Fatalf("%s (away: %t) has got the release from a rollout that is %s", g.Group, isAway, after.Phase)
		}
	}
}

// playRelease returns a rollout when it has ended or is being rolled back, and the time until then without its pause.
func playRelease(t *testing.T, seed uint64, size int, bad defect, rate errorRate) (*catalogv1.Rollout, time.Duration) {
	random := rand.New(rand.NewPCG(seed, 0))
	cities := map[string]*city{canaryGroup: drawCity(random, true)}
	groups := []plan.Group{{Path: "hq"}, {Path: "hq/guangdong"}, {Path: canaryGroup}}
	for i := range size - 1 {
		path := fmt.Sprint("hq/guangdong/c", i)
		cities[path], groups = drawCity(random, false), append(groups, plan.Group{Path: path})
	}
	machine, at := catalog.New(), now
	apply := func(change *catalogv1.Change) *catalogv1.Rollout {
		command := &catalogv1.Command{Time: timestamppb.New(at), Actor: "anna", Level: catalog.FeatureLevel, Changes: []*catalogv1.Change{change}}
		if err := machine.Apply(command)[0].Err; err != nil {
			t.Fatal(err)
		}
		return machine.Snapshot().Rollout("r1")
	}
	apply(&catalogv1.Change{Kind: &catalogv1.Change_Found{Found: &catalogv1.Found{Epoch: "e1"}}})
	item := &catalogv1.RolloutItem{Repository: "prod/web", Tag: "live", SourceRepository: "prod/web",
		Target: &catalogv1.Descriptor{Digest: digestB, MediaType: "m", Size: 1}}
	r := apply(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{
		Rollout: &catalogv1.Rollout{Id: "r1", Plan: manualsPlan(t, groups), Items: []*catalogv1.RolloutItem{item}},
	}}})

	// Every second release is paused in its last wave, for longer than the deadline.
	var pause period
	if seed%2 == 1 {
		pause = period{from: 35*time.Minute + time.Duration(random.IntN(300))*time.Second, length: 65 * time.Minute}
	}
	var pausedFor time.Duration

	for !catalog.Ended(r) && r.Undone == nil && at.Sub(now) < 4*time.Hour {
		at = at.Add(minPause)
		if pause.contains(at) != (r.Phase == catalog.RolloutPaused) {
			steer := &catalogv1.SteerRollout{Id: r.Id, Verb: catalog.SteerResume}
			if pause.contains(at) {
				steer.Verb = catalog.SteerPause
			}
			r = apply(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: steer}})
		}
		if pause.contains(at) {
			pausedFor += minPause
		}

		seen := &catalogv1.ObserveRollout{Id: r.Id, Seen: r.Version, Elapsed: durationpb.New(minPause), Check: rate.query(at)}
		for _, g := range r.Groups {
			if g.Wave <= r.Wave {
				seen.Groups = append(seen.Groups, cities[g.Group].observe(t, g, at, bad))
			}
		}
		before := r
		r = apply(&catalogv1.Change{Kind: &catalogv1.Change_ObserveRollout{ObserveRollout: seen}})
		requirePermitted(t, before, r, cities, at)
	}
	return r, at.Sub(now) - pausedFor
}

func testFleet(t *testing.T, cities int, goodReleases uint64) {
	for seed := range goodReleases {
		r, took := playRelease(t, seed, cities, nil, oneSpike)
		var soaks time.Duration
		for _, w := range r.Plan.Waves {
			soaks += w.Soak.AsDuration()
		}
		t.Logf("good release %d: %v, %.2f times its soaks", seed, took, took.Seconds()/soaks.Seconds())
		hasFailed := slices.ContainsFunc(r.Groups, func(g *catalogv1.RolloutGroup) bool { return g.Phase == catalog.GroupFailed })
		if r.Phase != catalog.RolloutSucceeded || hasFailed || took < soaks || took > soaks*3/2 {
			t.Errorf("good release %d is %s after %v: %v", seed, r.Phase, took, r.Steps)
		}
	}
	for seed, name := range slices.Sorted(maps.Keys(defects)) {
		r, took := playRelease(t, uint64(seed), cities, defects[name], oneSpike)
		requireStopsAtCanary(t, name, r, took)
	}
	for seed, name := range slices.Sorted(maps.Keys(errorsOfBadReleases)) {
		r, took := playRelease(t, uint64(seed), cities, nil, errorsOfBadReleases[name])
		requireStopsAtCanary(t, name, r, took)
	}
}

func requireStopsAtCanary(t *testing.T, name string, r *catalogv1.Rollout, took time.Duration) {
	t.Helper()
	t.Logf("%s: %v", name, took)
	if r.Undone == nil || r.Wave > 0 {
		t.Errorf("%s: the rollout is %s in wave %d", name, r.Phase, r.Wave)
	}
}

func TestFleet(t *testing.T) { testFleet(t, 10, 2) }

func TestFleet_Long(t *testing.T) {
	if testing.Short() {
		t.Skip("it plays over 40 releases in 300 cities")
	}
	testFleet(t, 300, 20)
}
