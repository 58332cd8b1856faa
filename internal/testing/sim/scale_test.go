package sim

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
)

var (
	scaleCities    = flag.Uint("scale.cities", 0, "cities per province; without it, TestScale is skipped")
	scaleProvinces = flag.Uint("scale.provinces", 30, "provinces")
	scaleRegions   = flag.Uint("scale.regions", 0, "regions, a tier between headquarters and the provinces")
	scalePushes    = flag.Uint("scale.pushes", 20, "pushes of the scenarios steady, backlog and failover")
	scaleBurst     = flag.Uint("scale.burst", 200, "pushes of the scenario burst")
	scaleRest      = flag.Duration("scale.rest", 2*time.Minute, "last part of the scenario rest; 30m includes a repeated question to each city")
)

const (
	scaleDelay    = 20 * time.Millisecond
	scaleCityRate = 10 * world.Mbit
	scaleLayer    = 10 << 10
)

// TestScale measures a large tree. It checks the guarantees. Only the scenarios rest and outage have limits for figures.
func TestScale(t *testing.T) {
	if *scaleCities == 0 {
		t.Skip("run it with make sim-scale")
	}
	if min(*scaleProvinces, *scalePushes, *scaleBurst) == 0 {
		t.Fatal("-scale.provinces, -scale.pushes and -scale.burst must be at least 1")
	}
	run := func(name string, f func(*largeTree)) { // not in parallel, since processor time is that of the process
		t.Run(name, func(t *testing.T) {
			repeat := fmt.Sprintf("make sim-scale SCENARIOS=%s CITIES=%d, with the same SIMFLAGS", name, *scaleCities)
			simulate(t, 1, repeat, func(s *sim) {
				if name == "outage" || name == "recovery" || name == "rest" || name == "board" { // they need TLS and signed records
					s.certificates = 90 * 24 * time.Hour
				}
				f(startLargeTree(s))
			})
		})
	}
	run("steady", (*largeTree).steady)
	run("burst", (*largeTree).burst)
	run("release", (*largeTree).release)
	run("backlog", (*largeTree).backlog)
	run("failover", (*largeTree).failover)
	run("rest", (*largeTree).rest)
	run("outage", (*largeTree).outage)
	run("recovery", (*largeTree).recovery)
	run("people", (*largeTree).people)
	run("apply", (*largeTree).apply)
	run("board", (*largeTree).board)
}

// largeTree is a run that notes when each site shows each tag.
type largeTree struct {
	*sim
	cities  []*group
	entry   *site                        // where clients push
	shownAt map[*ref]map[*site]time.Time // guarded by mu; every tag moves only once
}

func startLargeTree(s *sim) *largeTree {
	hq := s.addGroup(nil, "hq", groupSpec{registries: 2, witness: true})
	x := &largeTree{sim: s, entry: hq.sites[0], shownAt: map[*ref]map[*site]time.Time{}}
	trunk, parents := groupSpec{registries: 1, rate: 100 * world.Mbit, delay: scaleDelay}, []*group{hq}
	for r := range *scaleRegions {
		parents = append(parents[:r], s.addGroup(hq, fmt.Sprint("r", r), trunk))
	}
	for p := range *scaleProvinces {
		province := s.addGroup(parents[int(p)%len(parents)], fmt.Sprint("p", p), trunk)
		for c := range *scaleCities {
			spec := groupSpec{registries: 1, central: true, rate: scaleCityRate, delay: scaleDelay}
			x.cities = append(x.cities, s.addGroup(province, fmt.Sprintf("p%dc%d", p, c), spec))
		}
	}
	for _, t := range withRegistry(s.sites) {
		t.fake.OnMove(func(name, digest string) {
			t.checkMove(name, digest)
			t.fake.Requests() // forgets them
			s.locked(func() {
				if times := x.shownAt[s.refs[name]]; times != nil {
					times[t] = time.Now()
				}
			})
		})
	}
	x.measure(fmt.Sprintf("start of %d groups", len(s.groups)), s.start)
	return x
}

// track returns a ref whose moves are noted, and which the groups must show with an image in the end.
func (x *largeTree) track(name string, img *image, groups ...*group) *ref {
	f := x.ref(name)
	x.expect(f, img.top.Digest, groups...)
	x.locked(func() { x.shownAt[f] = map[*site]time.Time{} })
	return f
}

// smallImage returns an image that shares no blob with others.
func (x *largeTree) smallImage(repo string, seed uint64, size int) *image {
	img := &image{repo: repo, blobs: map[string][]byte{}}
	img.top = img.add(registrytest.NewImage(seed, registrytest.Bytes(seed, size)))
	return x.register(img)
}

// pushMany pushes new tags to up to 20 repositories. A push does not wait for the one before it.
func (x *largeTree) pushMany(n uint, apart time.Duration, size int) (refs []*ref) {
	var clients sync.WaitGroup
	defer clients.Wait()
	for i := range uint64(n) {
		if i > 0 {
			x.sleep(apart)
		}
		img := x.smallImage(fmt.Sprint("app/service", i%20), i, size)
		f := x.track(fmt.Sprint(img.repo, ":v", i), img, x.groups...)
		refs = append(refs, f)
		clients.Go(func() { x.entry.push(f, img) })
	}
	return refs
}

// await waits until the sites show the refs. It asks no agent, so it costs them nothing.
func (x *largeTree) await(refs []*ref, sites []*site) {
	x.until("the sites show the images", func() error {
		x.mu.Lock()
		defer x.mu.Unlock()
		for _, f := range refs {
			if i := slices.IndexFunc(sites, func(t *site) bool { return x.shownAt[f][t].IsZero() }); i >= 0 {
				return fmt.Errorf("%s lacks %s", sites[i].name, f.name)
			}
		}
		return nil
	})
}

// printDelays waits until the sites show the refs, and prints how long each site took for each ref. That counts from
// the push, but not from before since.
func (x *largeTree) printDelays(what string, since time.Time, refs []*ref, sites []*site) {
	x.await(refs, sites)
	x.mu.Lock()
	defer x.mu.Unlock()
	var delays []time.Duration
	var last time.Duration
	for _, f := range refs {
		for _, t := range sites {
			shown := x.shownAt[f][t].Sub(since)
			delays, last = append(delays, shown-max(x.shownAt[f][x.entry].Sub(since), 0)), max(last, shown)
		}
	}
	x.t.Logf("from %s until a site shows the image: %s; all after %.2f s", what, percentiles(delays), last.Seconds())
}

func percentiles(list []time.Duration) string {
	slices.Sort(list)
	at := func(p int) float64 { return list[(len(list)*p+99)/100-1].Seconds() }
	return fmt.Sprintf("median %.2f s, 99th percentile %.2f s, longest %.2f s", at(50), at(99), at(100))
}

// below returns the sites below headquarters.
func (x *largeTree) below() []*site { return x.sites[len(x.hq().sites):] }

// linkBytes returns what all links between groups have carried, and the size of the images that are shown below them.
func (x *largeTree) linkBytes() (down, up, content int64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, t := range x.below() { // each is a whole group
		down, up = down+t.group.uplink.Forward.Bytes(), up+t.group.uplink.Back.Bytes()
		for f, times := range x.shownAt {
			if !times[t].IsZero() {
				for _, blob := range x.images[f.last(t.group)].blobs {
					content += int64(len(blob))
				}
			}
		}
	}
	return down, up, content
}

// usage returns the processor time of the process, and its peak memory in bytes.
func (x *largeTree) usage() (time.Duration, int64) {
	var u syscall.Rusage
	x.must(syscall.Getrusage(syscall.RUSAGE_SELF, &u))
	if runtime.GOOS != "darwin" {
		u.Maxrss <<= 10
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano()), int64(u.Maxrss)
}

// measure prints what it costs to run f, and to converge after it.
func (x *largeTree) measure(what string, f func()) {
	began := time.Now()
	down0, up0, content0 := x.linkBytes()
	cpu0, _ := x.usage()
	f()
	x.converge()
	down, up, content := x.linkBytes()
	cpu, peak := x.usage()
	content -= content0
	x.t.Logf("%s: converged after %.1f s of virtual time", what, time.Since(began).Seconds())
	x.t.Logf("  links: %.2f MB of content; beyond it %.2f MB down and %.2f MB up",
		float64(content)/1e6, float64(down-down0-content)/1e6, float64(up-up0)/1e6)
	x.t.Logf("  process: %.1f s of processor time, peak memory %d MiB", (cpu - cpu0).Seconds(), peak>>20)
}

func (x *largeTree) steady() { x.pushes(*scalePushes, 3*time.Second) }
func (x *largeTree) burst()  { x.pushes(*scaleBurst, 0) }

func (x *largeTree) pushes(n uint, apart time.Duration) {
	x.measure(fmt.Sprintf("%d pushes, %s apart", n, apart), func() {
		began := time.Now()
		x.printDelays("a push", began, x.pushMany(n, apart, scaleLayer), x.below())
	})
}

const scalePlan = `apiVersion: fanout/v1
kind: Plan
metadata: {name: waves}
spec:
  waves:
  - {name: headquarters, groups: [hq]}
  - {name: provinces, groups: ["hq/*"]}
  - {name: cities, groups: ["**"]}
`

func (x *largeTree) release() {
	img := x.smallImage(stagedProject+"web", 1, scaleLayer)
	source := x.ref(img.repo + ":v1")
	x.measure("a release in three waves", func() {
		x.publish(rand.New(rand.NewPCG(1, 1)), source, img)
		live, began := x.track(img.repo+":live", img, x.groups...), time.Now()
		release := x.newRollout(rand.New(rand.NewPCG(1, 1)), nil).add(img, source, live.tag)
		release.promote(&adminv1.StartRolloutRequest{Plan: []byte(scalePlan)})
		x.printDelays("the move at headquarters", began, []*ref{live}, x.below())
		release.follow(0)
	})
}

// backlog cuts off two of every three cities while images are pushed, and heals their links at the same moment.
func (x *largeTree) backlog() {
	const size = 10 * scaleLayer
	var away []*site
	for i, city := range x.cities {
		if i%3 != 2 {
			away = append(away, city.sites...)
			x.disturb(city)()
			city.uplink.Cut()
		}
	}
	refs := x.pushMany(*scalePushes, 3*time.Second, size)
	x.await(refs, slices.DeleteFunc(withRegistry(x.sites), func(t *site) bool { return slices.Contains(away, t) }))
	least := float64(len(refs)*size) / scaleCityRate
	x.measure(fmt.Sprintf("%d cities return to %d images, which take %.1f s of a link", len(away), len(refs), least), func() {
		for _, t := range away {
			t.group.uplink.Heal()
		}
		began := time.Now()
		connected := x.firstBytes(away)
		x.printDelays("the return", began, refs, away)
		x.printCatchUp(began, connected, refs)
	})
}

// firstBytes waits until the links of the sites carry something, and returns when each began to.
func (x *largeTree) firstBytes(sites []*site) map[*site]time.Time {
	before, at := map[*site]int64{}, map[*site]time.Time{}
	for _, t := range sites {
		before[t] = t.group.traffic.carried()
	}
	for began := time.Now(); len(at) < len(sites) && time.Since(began) < *patience; x.sleep(10 * time.Millisecond) {
		for _, t := range sites {
			if at[t].IsZero() && t.group.traffic.carried() > before[t] {
				at[t] = time.Now()
			}
		}
	}
	return at
}

// printCatchUp prints how long sites took to connect again, and from then until they showed all refs.
func (x *largeTree) printCatchUp(since time.Time, connected map[*site]time.Time, refs []*ref) {
	x.mu.Lock()
	defer x.mu.Unlock()
	var pauses, transfers []time.Duration
	for t, at := range connected {
		var last time.Duration
		for _, f := range refs {
			last = max(last, x.shownAt[f][t].Sub(at))
		}
		pauses, transfers = append(pauses, at.Sub(since)), append(transfers, last)
	}
	x.t.Logf("from the return until a city connects: %s", percentiles(pauses))
	x.t.Logf("from then until it shows all images: %s", percentiles(transfers))
}

// failover powers off the leader of headquarters after a quarter of the pushes. It returns when all have arrived.
func (x *largeTree) failover() {
	leader := x.root(x.hq())
	if x.entry == leader {
		x.entry = x.hq().sites[1]
	}
	x.measure(fmt.Sprintf("%d pushes, 1s apart, and the loss of the leader %s", *scalePushes, leader.name), func() {
		began := time.Now()
		var fault sync.WaitGroup
		defer fault.Wait()
		fault.Go(func() {
			x.sleep(time.Duration(*scalePushes)*time.Second/4 + 5*scaleDelay) // with an image on its way
			x.disturb(x.hq())()
			leader.crash(true)
		})
		x.printDelays("a push", began, x.pushMany(*scalePushes, time.Second, scaleLayer), x.below())
		fault.Wait()
		leader.boot()
	})
}

// apply gives all cities another repository and a lower subscribe.keep, while one in ten is away. The account of a link has
// no room for a second crossing of a layer.
func (x *largeTree) apply() {
	const size = 20 * scaleLayer
	x.applyToCities(&catalogv1.GroupValues{Repositories: &catalogv1.Patterns{Patterns: []string{"app/**"}}}, false)
	x.sleep(time.Minute)
	for i, name := range []string{"app/web:1.1", "app/web:1.2", "app/web:1.3", "secret/tool:1"} {
		img := x.smallImage(x.ref(name).repo, uint64(i), size)
		f := x.track(name, img, x.groups...)
		x.entry.push(f, img)
		x.sleep(2 * time.Second)
	}
	x.converge()
	var away []*site
	for i, city := range x.cities {
		if i%10 == 0 {
			away = append(away, city.sites...)
			city.uplink.Cut()
		}
	}
	x.sleep(time.Minute)
	root := x.root(x.hq()).running()
	x.timed("what status asks", func(ctx context.Context) (proto.Message, error) {
		tree, err := first(root.Tree, &adminv1.TreeRequest{})(ctx)
		_, err1 := root.Rollouts(ctx, &adminv1.RolloutsRequest{})
		_, err2 := root.Conflicts(ctx, &adminv1.ConflictsRequest{})
		_, err3 := root.Deletions(ctx, &adminv1.DeletionsRequest{})
		return tree, errors.Join(err, err1, err2, err3)
	})
	values := &catalogv1.GroupValues{Repositories: &catalogv1.Patterns{Patterns: []string{"app/**", "secret/**"}}, Keep: proto.Uint32(2)}
	check := func(groups int) {
		x.timed("the dry run", func(ctx context.Context) (proto.Message, error) {
			r, err := root.CheckSettings(ctx, &adminv1.CheckSettingsRequest{Groups: citiesRequest(values, false)})
			for _, e := range r.GetEffects() {
				x.t.Logf("  %d groups: fetch %d tags of %d bytes, remove %d", len(e.GetGroups()), e.GetFetched(), e.GetFetchedBytes(), e.GetRemoved())
				groups -= len(e.GetGroups())
			}
			return r, errors.Join(err, unless(groups == 0, "the dry run leaves out %d groups", groups))
		})
	}
	check(len(x.below()))
	x.measure(fmt.Sprintf("apply to %d cities, of which %d are away", len(x.cities), len(away)), func() {
		x.locked(func() {
			for _, g := range x.cities {
				g.secrets, g.trims, g.givenKeep = true, true, 2
			}
			for _, g := range x.groups {
				g.allowImage(x.images[x.refs["secret/tool:1"].last(g)])
			}
		})
		began := time.Now()
		x.applyToCities(values, false)
		present := slices.DeleteFunc(slices.Clone(x.below()), func(t *site) bool { return slices.Contains(away, t) })
		x.printDelays("apply", began, []*ref{x.ref("secret/tool:1")}, present)
		for _, t := range away {
			t.group.uplink.Heal()
		}
	})
	check(0)
	version := func() uint64 {
		r, err := ask(x.hq(), (*process).Access, &adminv1.AccessRequest{})
		x.must(err)
		return r.GetAccess().GetVersion()
	}
	before := version()
	x.measure("the same apply again", func() { x.applyToCities(values, false) })
	x.must(unless(version() == before, "the second apply has made a new version of the settings"))
}

// timed prints what a call costs.
func (x *largeTree) timed(what string, call func(context.Context) (proto.Message, error)) {
	x.sleep(4 * time.Second) // answers of sites are remembered for less
	ctx, cancel := x.call()
	defer cancel()
	began := time.Now()
	cpu0, _ := x.usage()
	answer, err := call(ctx)
	x.must(err)
	cpu, _ := x.usage()
	x.t.Logf("%s: %.2f s of virtual time, %.2f s of processor time at all sites, %d kB", what,
		time.Since(began).Seconds(), (cpu - cpu0).Seconds(), proto.Size(answer)/1000)
}

// people asks headquarters what people ask, while some sites are away, hang or fail.
func (x *largeTree) people() {
	gone, hanging, failing := x.cities[0], x.cities[len(x.cities)/2], x.cities[len(x.cities)-1]
	gone.uplink.Cut()
	failing.sites[0].registry.Stop()
	img := x.smallImage(stagedProject+"web", 1, scaleLayer)
	x.publish(rand.New(rand.NewPCG(1, 1)), x.ref(img.repo+":v1"), img)
	ref := x.pushMany(1, 0, scaleLayer)[0].name
	x.sleep(10 * time.Second)
	hanging.uplink.Silence() // nobody knows that yet
	root := x.root(x.hq()).running()
	x.timed("tree", first(root.Tree, &adminv1.TreeRequest{}))
	x.timed("where", first(root.Where, &adminv1.WhereRequest{Ref: ref}))
	x.timed("doctor", first(root.Doctor, &adminv1.DoctorRequest{Here: true}))
	x.timed("why", func(ctx context.Context) (proto.Message, error) {
		return root.Why(ctx, &adminv1.WhyRequest{Ref: ref, Site: failing.sites[0].name})
	})
	x.timed("the preview of promote", func(ctx context.Context) (proto.Message, error) {
		return root.StartRollout(ctx, &adminv1.StartRolloutRequest{Refs: []string{img.repo + ":v1"}, As: "live",
			Plan: []byte(scalePlan), DryRun: true})
	})
}

// first returns a function that calls a method with a stream, and returns its first message.
func first[Request, Response any](
	method func(context.Context, Request, ...grpc.CallOption) (grpc.ServerStreamingClient[Response], error), req Request,
) func(context.Context) (proto.Message, error) {
	return func(ctx context.Context) (proto.Message, error) {
		stream, err := method(ctx, req)
		if err != nil {
			return nil, err
		}
		answer, err := stream.Recv()
		return any(answer).(proto.Message), err
	}
}
