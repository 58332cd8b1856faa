package sim

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/testing/sim/marks"
	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// treeSpec is what all groups have in common.
type treeSpec struct {
	certificates time.Duration // their lifetime; 0: the tree is not secured
	holds        time.Duration // holds.duration; 0: longer than any run
	expires      bool          // headquarters does not propagate deletions
	shrink       int           // see env.Env.Shrink
	twoMounts    bool          // see env.Env.SeparateMounts
}

// hop is the least time that a message takes.
const hop = 500 * time.Microsecond

// sim is the handle by which actions use a run.
type sim struct {
	*runState
	// interrupted ends the actions of this handle at their next wait. It may be nil.
	interrupted <-chan struct{}
}

// runState is what all actions of a run share.
type runState struct {
	t      *testing.T
	ctx    context.Context // ends with the run, or with its first failure
	cancel func()
	began  time.Time
	world  *world.World
	dir    string
	// background has the agents and the periodic checks.
	background sync.WaitGroup
	// quiet is held by the one goroutine that may call synctest.Wait.
	quiet chan struct{}

	// These change after start only by rearrange.
	treeSpec
	groups   []*group // parents first
	sites    []*site
	founders []*site // of the groups that grow
	spares   []*site
	schedule []action
	// verifier is nil unless the machines of headquarters have one.
	verifier *verifier
	// pullSettings are part of each apply.
	pullSettings []*catalogv1.GroupConfig
	// stopWatching ends the periodic checks.
	stopWatching func()

	// mu guards the model, and all that changes in groups and sites. It is never held while something blocks.
	mu     sync.Mutex
	refs   map[string]*ref
	images map[string]*image // by digest
	// refList, imageList and rollouts have all refs, images and rollouts, the oldest first.
	refList   []*ref
	imageList []*image
	rollouts  []*rollout
	// picked has the last images that actions have picked.
	picked []*image
	// locks has the number of holders of each lock.
	locks map[string]int
	// catalog is that of headquarters at the raft index observed. restored is set once it has lost its history.
	catalog  *catalog.Snapshot
	observed uint64
	restored bool
	// lostAt is when headquarters was lost.
	lostAt time.Time
	// survivors has the catalog that each province had then, and backup is the one that is restored.
	survivors map[*group]*catalog.Snapshot
	backup    *catalog.Snapshot
	// recovering is set from that loss until all sites follow the new headquarters.
	recovering bool
	// rebuilt counts the layers that have come as deltas.
	rebuilt int64
	// versions is the last number of nextVersion.
	versions int
	// givenKeeps has each subscribe.keep that headquarters has set for the cities.
	givenKeeps []int
	// unapprovedKeep is set once one of them came without an approval of its removals.
	unapprovedKeep bool

	logMu sync.Mutex
	marks marks.Counts
	story strings.Builder
	log   bytes.Buffer // the story and the logs of all agents
}

// tempDir returns the directory of a run. Paths get into maps, messages and the log, so a run that is to repeat gets
// the same path each time.
func tempDir(t *testing.T) string {
	dir, err := os.MkdirTemp("", "sim") // the path of t.TempDir can be too long for a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	if *logFile == "" {
		return dir // Go would never reuse the result of a test that has looked at the path below
	}
	const same = "/proc/self/cwd"
	if _, err := os.Stat(same); err != nil {
		return dir
	}
	t.Chdir(dir)
	return same
}

func newSim(t *testing.T, seed uint64, dir string) *sim {
	s := &sim{runState: &runState{
		t: t, began: time.Now(), world: world.New(t, seed), dir: dir, quiet: make(chan struct{}, 1),
		refs: map[string]*ref{}, images: map[string]*image{}, locks: map[string]int{},
		catalog: catalog.New().Snapshot(), marks: allMarks(),
	}}
	s.ctx, s.cancel = context.WithCancel(t.Context())
	// With a delay on every way, time stands still between all steps, and so a crash can fall between any two.
	s.world.Link(world.Anywhere, world.Anywhere).Shape(0, hop)
	return s
}

// stop ends the run.
func (s *sim) stop() {
	s.cancel()
	for _, site := range slices.Concat(s.founders, s.spares, s.sites) {
		site.host.PowerOff()
	}
	s.background.Wait()
	time.Sleep(time.Second) // a server of net/http lingers after it has closed a connection
}

// say adds a line to the story of the run.
func (s *sim) say(format string, args ...any) {
	line := fmt.Sprintf("%s %s\n", time.Now().UTC().Format(clock), fmt.Sprintf(format, args...))
	s.logMu.Lock()
	defer s.logMu.Unlock()
	s.story.WriteString(line)
	s.log.WriteString(line)
}

// note adds a line to the log, but not to the story.
func (s *sim) note(format string, args ...any) {
	fmt.Fprintf(s, "%s %s\n", time.Now().UTC().Format(clock), fmt.Sprintf(format, args...))
}

const clock = "15:04:05.000"

// Write adds a line of an agent to the log.
func (s *sim) Write(p []byte) (int, error) {
	s.logMu.Lock()
	defer s.logMu.Unlock()
	return s.log.Write(p)
}

// violated ends the run with a failure, unless it has ended already. It may be called anywhere.
func (s *sim) violated(format string, args ...any) {
	if s.ctx.Err() == nil {
		s.cancel()
		s.say("FAILED: "+format, args...)
		s.t.Errorf(format, args...)
	}
}

// fail is like violated, and also ends the calling goroutine.
func (s *sim) fail(format string, args ...any) {
	s.violated(format, args...)
	runtime.Goexit()
}

func (s *sim) must(err error) {
	if err != nil {
		s.fail("%v", err)
	}
}

// report prints the schedule and the story of a run that has failed, and keeps its log.
func (s *sim) report(t *testing.T, repeat string) {
	if !s.t.Failed() && !*verbose && *logFile == "" {
		return
	}
	if *marksFile != "" {
		if err := s.marks.Save(*marksFile); err != nil {
			s.t.Error(err)
		}
	}
	var b strings.Builder
	fmt.Fprintf(&b, "tree with certificates for %s, holds for %s, expiry %v, bounds divided by %d:\n",
		s.certificates, s.holds, s.expires, s.shrink)
	for _, g := range s.groups {
		fmt.Fprintf(&b, "  %s %+v\n", g.path, g.groupSpec)
	}
	b.WriteString("schedule:\n")
	for i, a := range s.schedule {
		fmt.Fprintf(&b, "  #%d at %s: %s\n", i, a.at, a.what)
	}
	file := cmp.Or(*logFile, filepath.Join(t.ArtifactDir(), "agents.log"))
	if err := os.WriteFile(file, s.log.Bytes(), 0o600); err != nil {
		s.t.Error(err)
	}
	s.t.Logf("%sstory:\n%slog: %s\nto repeat: %s", &b, &s.story, file, repeat)
}

// sleep ends the calling goroutine if the run ends meanwhile, or its action is interrupted.
func (s *sim) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-s.ctx.Done():
		runtime.Goexit()
	case <-s.interrupted:
		runtime.Goexit()
	}
}

// until calls try until it succeeds. If it never does, the tree does not converge.
func (s *sim) until(what string, try func() error) {
	start := time.Now()
	for err := try(); err != nil; err = try() {
		waited := time.Since(start)
		if waited > *patience {
			_ = pprof.Lookup("goroutine").WriteTo(s, 1) // the log takes everything
			s.fail("convergent: after %s, this is still not so: %s: %v", *patience, what, err)
		}
		s.sleep(min(max(waited/4, 50*time.Millisecond), 5*time.Second))
	}
}

func unless(ok bool, format string, args ...any) error {
	if ok {
		return nil
	}
	return fmt.Errorf(format, args...)
}

// still calls f at a moment at which all other goroutines are blocked. They stay so until f wakes one.
func (s *sim) still(f func()) {
	s.quiet <- struct{}{}
	defer func() { <-s.quiet }()
	synctest.Wait()
	f()
}

// locked calls f with s.mu held.
func (s *sim) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// is returns the result of a condition that needs s.mu.
func (s *sim) is(condition func() bool) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return condition()
}

const sharedPrefix = "shared "

// shared returns the form of a lock that several actions can hold at once.
func shared(name string) string { return sharedPrefix + name }

// tryLock takes all locks or none.
func (s *sim) tryLock(names ...string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	isTaken := func(name string) bool {
		exclusive, isShared := strings.CutPrefix(name, sharedPrefix)
		return s.locks[exclusive] > 0 || !isShared && s.locks[shared(name)] > 0
	}
	if slices.ContainsFunc(names, isTaken) {
		return false
	}
	for _, name := range names {
		s.locks[name]++
	}
	return true
}

// lock waits for a lock.
func (s *sim) lock(name string) (unlock func()) {
	began := time.Now()
	for !s.tryLock(name) {
		if time.Since(began) > 2**patience { // a holder that waits for the tree fails first, and says why
			s.fail("the actions wait for each other at the lock %q", name)
		}
		s.sleep(time.Second)
	}
	return func() { s.unlock(name) }
}

func (s *sim) unlock(names ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, name := range names {
		s.locks[name]--
	}
}
