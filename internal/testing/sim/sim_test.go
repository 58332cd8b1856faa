package sim

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"github.com/fanout-io/fanout/internal/testing/ramdisk"
	"github.com/fanout-io/fanout/internal/testing/sim/marks"
	"github.com/fanout-io/fanout/internal/testing/sim/seeds/skip"
	"github.com/fanout-io/fanout/internal/testing/world"
)

var (
	onlySeed  = flag.Uint64("sim.seed", regularSeeds[0], "seed of TestSim")
	logFile   = flag.String("sim.log", "", "file for the log of TestSim, which then has the process for itself")
	marksFile = flag.String("sim.marks", "", "file for the marks that TestSim has reached; it needs -sim.log")
	length    = flag.Duration("sim.duration", 3*time.Minute, "virtual time in which actions begin")
	patience  = flag.Duration("sim.patience", 20*time.Minute, "virtual time that anything may take; faults end within minutes")
	stall     = flag.Duration("sim.stall", time.Minute, "real time for which virtual time may stand still")
	verbose   = flag.Bool("sim.verbose", false, "print the story of runs that pass, too, and keep debug logs")
)

// skipped has the numbers of the actions that the run leaves out.
var skipped skip.List

func init() {
	flag.Var(&skipped, "sim.skip", "numbers of the actions to leave out, such as 2,5-7,12-")
}

// kind is something that can happen in a run. A new feature adds one.
type kind struct {
	name string
	// perHour is how often the action begins on average.
	perHour int
	// draw chooses the details. It must depend only on the generator and on the shape of the tree.
	draw  func(*sim, *rand.Rand) action
	needs dependency
}

// dependency reports whether an action gives orders to headquarters. Those that do end when it is lost.
type dependency int

const (
	needsNothing dependency = iota
	needsHeadquarters
)

// workloads are what clients do. Most of them pick an existing image.
var workloads = []kind{
	{"push a version", 60, pushNew, needsHeadquarters},
	{"push to a moving tag", 50, pushAgain, needsHeadquarters},
	{"push edits of a layer", 35, pushEdits, needsHeadquarters},
	{"push rivals", 25, pushRivals, needsHeadquarters},
	{"publish, and lose the site", 25, publishAndLose, needsHeadquarters},
	{"push builds", 35, pushBuilds, needsHeadquarters},
	{"push builds behind a budget", 25, buildBehindBudget, needsHeadquarters},
	{"push an image again", 60, pushImage, needsHeadquarters},
	{"push over an image", 50, pushOverImage, needsHeadquarters},
	{"promote", 120, promoteImage, needsHeadquarters},
	{"promote, and await health", 40, promoteToCluster, needsHeadquarters},
	{"roll back", 60, rollBackImage, needsHeadquarters},
	{"pin", 55, pinImage, needsHeadquarters},
	{"purge", 55, purgeImage, needsHeadquarters},
	{"expire", 60, expireImage, needsHeadquarters},
	{"unpublish", 40, unpublishImage, needsHeadquarters},
	{"freeze", 45, freezeImage, needsNothing},
	{"run", 45, runImage, needsNothing},
	{"change keep at a city", 20, changeKeep, needsNothing},
	{"change keep at headquarters", 25, applyKeep, needsHeadquarters},
	{"change the repositories of a city", 20, changeRepositories, needsHeadquarters},
}

var faults = []kind{
	{"crash an agent", 70, crashAgent, needsNothing},
	{"crash an agent as it writes", 50, crashWhileWriting, needsNothing},
	{"restart an agent", 20, restartAgent, needsNothing},
	{"lose an agent's data", 25, loseAgentData, needsNothing},
	{"damage a database", 40, damageDatabase, needsNothing},
	{"fill a disk", 50, fillDisk, needsNothing},
	{"hang a disk", 40, hangDisk, needsNothing},
	{"jump a clock", 40, jumpClock, needsHeadquarters},
	{"stop a registry", 30, stopRegistry, needsNothing},
	{"wipe a registry", 35, wipeRegistry, needsNothing},
	{"wipe a frozen site", 15, wipeFrozenSite, needsHeadquarters},
	{"delete a tag at a site", 15, deleteBelow, needsNothing},
	{"collect garbage", 40, collectGarbage, needsNothing},
	{"break a link", 60, breakUplink, needsNothing},
	{"slow a link", 30, slowUplink, needsNothing},
	{"apply a budget", 50, applyBudget, needsHeadquarters},
	{"isolate a member", 50, isolateMember, needsNothing},
}

var actions = slices.Concat(workloads, faults)

// action is one line of a schedule.
type action struct {
	kind string
	at   time.Duration
	what string
	// locks name what the action needs for itself, such as a ref or a site. It waits until they are free.
	locks []string
	// ready picks what the action works on, and reports whether there is something. It may be nil.
	ready func() bool
	// do returns when a change is in the catalog, or when a fault has been healed.
	do func()
}

func TestMain(m *testing.M) { os.Exit(ramdisk.Tests{M: m}.Run()) }

// TestSim runs the seed of the flag -sim.seed.
func TestSim(t *testing.T) {
	if os.Getenv("GOGC") == "" {
		debug.SetGCPercent(400) // a run needs little memory
	}
	seed := *onlySeed
	if *logFile == "" {
		t.Parallel()
	} else {
		cryptotest.SetGlobalRandom(t, seed)
		runtime.GC() // two collections empty all pools, however many there were before
		runtime.GC()
	}
	runSeed(t, seed)
}

// draw chooses the tree and the schedule.
func (s *sim) draw(seed uint64) {
	s.drawTree(rand.New(rand.NewPCG(seed, 1)))
	s.twoMounts = rand.New(rand.NewPCG(seed, 0)).IntN(3) == 0
	s.schedule = s.drawSchedule(rand.New(rand.NewPCG(seed, 2)), *length)
	s.drawVerifier(rand.New(rand.NewPCG(seed, 8)), *length)
}

func runSeed(t *testing.T, seed uint64) {
	simulate(t, seed, repeatSeed(seed), func(s *sim) {
		s.draw(seed)
		growth := rand.New(rand.NewPCG(seed, 5))
		s.drawGrowth(growth)
		s.start()
		s.allowPulls()
		s.loseFounders(growth)
		s.watch()
		recovery := rand.New(rand.NewPCG(seed, 6))
		saved := s.backUpAfter(between(recovery, 0, *length))
		stopBalancer := s.startBalancer()
		pulls := rand.New(rand.NewPCG(seed, 7))
		stopClients, awaitRevocation := s.startClients(pulls), s.revokeAfter(between(pulls, 0, *length))
		s.play(s.schedule)
		stopBalancer()
		awaitRevocation()
		if r := rand.New(rand.NewPCG(seed, 3)); r.IntN(2) == 0 {
			s.breakMinority(r)
		}
		s.converge()
		stopClients()
		s.checkOnDemand()
		s.checkEarlierImages()
		s.checkProblemsEnd()
		s.checkHoldsEnd() // first, since a city with subscribe.keep fetches older versions when it loses newer ones
		s.checkLeftImages()
		s.checkQuietLinks()
		if s.secured() {
			stopClients = s.startClients(pulls)
			s.haveBadDay(recovery, saved())
			stopClients()
			s.checkLeftImages()
		}
		s.locked(func() { s.say("%d images; %d layers were rebuilt from deltas", len(s.images), s.rebuilt) })
	})
}

// unseeded follows the command of a run that "make sim" has not started.
const unseeded = " -count 20 # the order of goroutines differs between runs; add -race if this one had it"

// repeatSeed returns the command that repeats this run of TestSim.
func repeatSeed(seed uint64) string {
	flags := fmt.Sprint("-sim.patience=", *patience)
	if *alwaysSecured {
		flags += " -sim.secured"
	}
	if *verbose {
		flags += " -sim.verbose"
	}
	if len(skipped) > 0 {
		flags += " -sim.skip=" + skipped.String()
	}
	if *logFile == "" {
		return fmt.Sprintf("go test ./internal/testing/sim -artifacts -run '^TestSim$' -sim.seed=%d -sim.duration=%s %s%s",
			seed, *length, flags, unseeded)
	}
	return fmt.Sprintf("make sim SEED=%d DURATION=%s SIMFLAGS='%s'", seed, *length, flags)
}

// simulate calls f with an empty tree in virtual time. If the run fails, it prints what is needed to repeat it.
func simulate(t *testing.T, seed uint64, repeat string, f func(*sim)) {
	outer, alive, dir := t, watchdog(t, repeat), tempDir(t)
	synctest.Test(t, func(t *testing.T) {
		s := newSim(t, seed, dir)
		defer s.report(outer, repeat)
		defer s.stop()
		s.background.Go(func() {
			for ; ; s.sleep(100 * time.Millisecond) {
				alive.Store(true)
			}
		})
		var run sync.WaitGroup
		run.Go(func() { f(s) }) // so that fail can end it
		run.Wait()
	})
}

// watchdog ends the process with the stacks of all goroutines if the result is not set for -sim.stall.
func watchdog(t *testing.T, repeat string) *atomic.Bool {
	alive, tick := new(atomic.Bool), time.NewTicker(*stall)
	go func() {
		defer tick.Stop()
		for {
			select {
			case <-t.Context().Done():
				return
			case <-tick.C:
			}
			if !alive.Swap(false) {
				debug.SetTraceback("all")
				panic("virtual time stands still: look for a goroutine that waits for a mutex or spins; to repeat: " + repeat)
			}
		}
	}()
	return alive
}

// drawTree makes headquarters, two provinces and two or three cities.
func (s *sim) drawTree(r *rand.Rand) {
	s.certificates = pick(r, 0, 4*time.Minute, 10*time.Minute, 10*time.Minute)
	if *alwaysSecured {
		s.certificates = cmp.Or(s.certificates, 10*time.Minute)
	}
	s.holds, s.shrink = pick(r, 0, 0, time.Minute), pick(r, 1, 200, 1000)
	spec := func(chanceOfThree int) groupSpec {
		g := groupSpec{
			registries: 1, harbor: r.IntN(3) == 0, secrets: r.IntN(2) == 0, spool: pick[int64](r, 1<<30, 1<<30, 1<<20),
			rate: pick[int64](r, 1, 4, 20) * world.Mbit, delay: between(r, 5*time.Millisecond, 100*time.Millisecond),
		}
		g.embedded, g.private = !g.harbor && r.IntN(2) == 0, r.IntN(3) > 0
		if r.IntN(100) < chanceOfThree {
			g.registries = pick(r, 2, 3)
			g.witness = g.registries == 2
			g.shared = !g.embedded && r.IntN(2) == 0
		}
		return g
	}
	hq := s.addGroup(nil, "hq", spec(85))
	north, south := s.addGroup(hq, "north", spec(70)), s.addGroup(hq, "south", spec(0))
	for i, province := range []*group{north, south, north}[:2+r.IntN(2)] {
		city := spec(20)
		city.fallback = r.IntN(3) == 0
		s.addGroup(province, fmt.Sprint("city", i+1), city)
	}
	for _, g := range s.groups[1:] {
		g.deltas = r.IntN(2) == 0
	}
	s.expires = r.IntN(3) > 0
	for _, g := range s.cities() {
		g.keep = pick(r, 0, 0, 1, 2)
		g.trims = g.keep > 0
	}
	for _, g := range s.groups {
		g.scrub = pick(r, 0, 0, 0, 2*time.Minute)
	}
	if s.secured() {
		s.reach(securedTree)
	}
	if hq.harbor {
		s.reach(harborAtHeadquarters)
	}
}

// drawSchedule returns the actions of a run in their order.
func (s *sim) drawSchedule(r *rand.Rand, length time.Duration) (schedule []action) {
	for _, repo := range []string{"app/web", "secret/keys", stagedProject + "web"} { // so that there is something to pick
		a := s.pushVersion(rand.New(rand.NewPCG(r.Uint64(), 0)), repo)
		a.kind = workloads[0].name
		schedule = append(schedule, a)
	}
	kinds, factors := actions, drawFactors(r)
	if len(s.masters()) > 0 {
		s.reach(severalMasters)
		kinds = slices.Concat(actions, masterFaults)
		factors = append(factors, slices.Repeat([]float64{1}, len(masterFaults))...)
	}
	for i, row := range kinds {
		schedule = append(schedule, s.drawActions(r, row, float64(row.perHour)*factors[i], length)...)
	}
	sortByTime(schedule)
	return schedule
}

// drawActions returns the actions of one kind. It takes one number from the generator, however many they are.
func (s *sim) drawActions(r *rand.Rand, row kind, perHour float64, length time.Duration) (list []action) {
	r = rand.New(rand.NewPCG(r.Uint64(), 0))
	for at := time.Duration(0); perHour > 0; {
		at += time.Duration(r.ExpFloat64() / perHour * float64(time.Hour))
		if at >= length {
			break
		}

		a := row.draw(s, rand.New(rand.NewPCG(r.Uint64(), 0)))
		a.kind = row.name
		a.at = at.Round(time.Millisecond)
		list = append(list, a)
	}
	return list
}

func sortByTime(schedule []action) {
	slices.SortStableFunc(schedule, func(a, b action) int { return cmp.Compare(a.at, b.at) })
}

// drawFactors returns by how much the rate of each action is multiplied in a run.
func drawFactors(r *rand.Rand) []float64 {
	mixed := func(kinds []kind) (factors []float64) {
		for range kinds {
			factors = append(factors, pick(r, 0.0, 1, 1, 1, 2))
		}
		return factors
	}
	few := func(kinds []kind, n int, factor float64) []float64 {
		factors := make([]float64, len(kinds))
		for _, i := range r.Perm(len(kinds))[:n] {
			factors[i] = factor
		}
		return factors
	}
	switch r.IntN(8) {
	case 0, 1: // a few kinds of actions, but many of them
		return slices.Concat(few(workloads, 2+r.IntN(4), 5), few(faults, 1+r.IntN(2), 10))
	case 2: // hardly a fault can explain an error
		return slices.Concat(mixed(workloads), few(faults, r.IntN(2), 1))
	}
	return slices.Concat(mixed(workloads), mixed(faults))
}

// play runs a schedule, and returns when all its actions have ended.
func (s *sim) play(schedule []action) {
	start := time.Now()
	var running sync.WaitGroup
	defer running.Wait()
	for i, a := range schedule {
		s.sleep(time.Until(start.Add(a.at)))
		running.Go(func() { s.perform(i, a, start.Add(*length)) })
	}
}

// perform runs an action, unless it is skipped, or can't begin before a deadline. Each action has a generator of its own, so
// one that is skipped changes no draw of another.
func (s *sim) perform(number int, a action, deadline time.Time) {
	if skipped.Has(number) || !s.prepare(a, deadline) {
		return
	}
	defer s.unlock(a.locks...)
	s.say("#%d begins: %s", number, a.what) // "make sim-shrink" reads this line
	s.mark(marks.Action, a.kind)
	a.do()
	s.say("#%d has ended", number)
}

// prepare waits until an action has its locks and its image. It reports whether that was before a deadline.
func (s *sim) prepare(a action, deadline time.Time) bool {
	for {
		lacks := lockMissed
		if s.tryLock(a.locks...) {
			if a.ready == nil || a.ready() {
				return true
			}
			s.unlock(a.locks...)
			lacks = noImage
		}
		s.sleep(time.Second)
		if s.excused(lacks, time.Now().After(deadline)) {
			return false
		}
	}
}

func pick[T any](r *rand.Rand, of ...T) T { return of[r.IntN(len(of))] }

func between(r *rand.Rand, least, most time.Duration) time.Duration {
	return (least + time.Duration(r.Int64N(int64(most-least)))).Round(time.Millisecond)
}
