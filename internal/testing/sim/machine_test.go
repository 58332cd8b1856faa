package sim

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clocks "github.com/fanout-io/fanout/internal/clock"
)

// needsSpace has the labels of the operations that fail on a full disk, for each kind of file. A database needs space
// even to delete something.
var needsSpace = map[string]*regexp.Regexp{
	"the spool":    regexp.MustCompile(`^(ingest|window)\..*write$`),
	"meta.db":      regexp.MustCompile(`^meta\.(ref|value)`),
	"the raft log": regexp.MustCompile(`^raft\.`),
	"all files":    regexp.MustCompile(`write$|^(raft|checkpoint)\.|^meta\.(ref|value)|^cache\.(blobs|manifests)\.`),
}

// fillDisk fills the disk of one member, or those of a whole group. Often only one kind of file fails, since the others
// still have free pages.
func fillDisk(s *sim, r *rand.Rand) action {
	g, files, lasts := pick(r, s.groups...), pick(r, "the spool", "meta.db", "the raft log", "all files"), outage(r)
	if r.IntN(3) == 0 {
		g = s.hq()
	}
	at, names := pick(r, g.sites, []*site{pick(r, g.sites...)}), []string{}
	for _, t := range at {
		names = append(names, t.name+" disk")
	}
	return action{what: fmt.Sprintf("no space for %s on %q for %s", files, names, lasts), locks: names, do: func() {
		defer s.disturb(g)()
		var full sync.WaitGroup
		for _, t := range at {
			full.Go(func() { t.fillDisk(files, lasts) })
		}
		full.Wait()
	}}
}

func (t *site) fillDisk(files string, lasts time.Duration) {
	s, fails := t.s, needsSpace[files]
	var refused atomic.Int64 // when the raft log was last not written
	defer t.logRefused.Store(nil)
	defer t.host.FillDisk(func(op string) bool {
		if fails.MatchString(op) && strings.HasPrefix(op, "raft.") {
			refused.Store(time.Now().UnixNano())
			t.logRefused.CompareAndSwap(nil, new(time.Now()))
		}
		return fails.MatchString(op)
	})()
	if fails.MatchString("raft.append") {
		s.locked(func() { t.logFull = time.Now() })
		defer s.locked(func() { t.logFull = time.Time{} })
	}
	s.sleep(lasts)
	if p := t.running(); refused.Load() > p.began.UnixNano() {
		if page, err := t.get(p, "/readyz?verbose"); err == nil && !strings.Contains(page, "raft log can't be written") {
			s.fail("explained: %s does not say that its disk is full: %s", t.name, page)
		}
	}
}

// hangDisk lets the writes to a raft log wait. Other writes hold mutexes, which would stop virtual time.
func hangDisk(s *sim, r *rand.Rand) action {
	t, answer := pick(r, pick(r, s.hq().sites, s.sites)...), func() {}
	a := s.fault(r, t.group, t.name, "the disk of "+t.name+" hangs", func() { answer = t.hangDisk() }, func() { answer() })
	a.locks = append(a.locks, t.name+" disk")
	return a
}

func (t *site) hangDisk() (answer func()) {
	hangs, cancel := context.WithCancel(t.s.ctx)
	free := t.host.FillDisk(func(op string) bool {
		if strings.HasPrefix(op, "raft.") {
			<-hangs.Done()
		}
		return false
	})
	return func() { free(); cancel() }
}

// damageDatabase cuts a database short. Only the raft log of a headquarters of one member can't be had again.
func damageDatabase(s *sim, r *rand.Rand) action {
	t, path, lasts := pick(r, s.sites...), pick(r, raftDB, metaDB), outage(r)
	if len(t.group.sites) == 1 && t.group.parent == nil {
		path = metaDB
	}
	return action{
		what:  fmt.Sprintf("a power cut of %s damages %s at %s", lasts, path, t.name),
		locks: []string{t.name, t.group.path + " data"},
		do:    func() { t.lose(path, false, lasts) },
	}
}

// checkServes checks that an embedded registry serves a blob that it has, as long as its process runs.
func (s *sim) checkServes(r *rand.Rand) {
	t, f := pick(r, s.sites...), s.ref(pick(r, movingRefs...))
	e, ok := t.registry.(*embedded)
	if !ok {
		return
	}
	var img *image
	if s.locked(func() { img = s.images[t.shows(f)] }); img == nil {
		return
	}
	p, blob := t.running(), slices.MinFunc(slices.Sorted(maps.Keys(img.blobs)),
		func(a, b string) int { return len(img.blobs[a]) - len(img.blobs[b]) })
	expected := func() bool { return p.alive.Err() == nil && !e.stopped.Load() && e.has(f.repo, blob) }
	if !expected() {
		return
	}
	got, err := p.get(fmt.Sprintf("http://%s/v2/%s/blobs/%s", t.host.Addr(registryPort), f.repo, blob))
	if expected() && got != string(img.blobs[blob]) {
		s.violated("keeps serving: %s answers %.100q for a blob of %s: %v", t.name, got, f.name, err)
	}
}

// trueClocks is the lock of what needs true clocks at headquarters, since it depends on the times of pushes.
const trueClocks = "clocks"

// jumpClock lets the time of day of one machine jump, and later return. A tag is pushed to after each
// jump. The later push must win each time, whatever its time is.
func jumpClock(s *sim, r *rand.Rand) action {
	t, lasts := pick(r, pick(r, s.hq().sites, s.hq().sites, s.sites)...), outage(r)
	ahead := pick[time.Duration](r, 1, -1) * between(r, time.Minute, pick(r, 10*time.Minute, 3*time.Hour, 400*24*time.Hour))
	if s.holds > 0 && t.group == s.hq() && ahead <= clocks.Tolerance { // it is believed, so holds last that much longer
		ahead = -ahead.Abs()
	}
	hosts := pick(r, "agent", "registry", "agent and registry")
	set := func(ahead time.Duration) {
		if strings.Contains(hosts, "agent") || t.fake == nil {
			t.host.SetClock(ahead)
		}
		if strings.Contains(hosts, "registry") && t.fake != nil {
			t.fake.Host.SetClock(ahead)
		}
	}
	what := fmt.Sprintf("the clock of the %s of %s is %s ahead for %s, with pushes to %%s", hosts, t.name, ahead, lasts)
	a := s.onRef(r, what, func(f *ref) {
		defer s.lock(f.purgeLock())()
		defer s.impair(t.group)()
		// After a crash, a push may wait until the site is synced. With a wrong clock it never is, so that wait comes first.
		_, leave := s.enterIf(r, f, 1, func(t *site) bool { return t.getsClients() && !t.lags(f) })
		leave()
		s.locked(func() { t.group.jumped = true })
		set(ahead)
		s.pushOrPublish(r, f, s.newImage(r, f, 1<<10))
		s.sleep(lasts)
		set(0)
		pushed := time.Now()
		s.pushOrPublish(r, f, s.newImage(r, f, 1<<10))
		var at time.Time
		s.locked(func() { at = f.record.GetPublishedAt().AsTime() })
		if at.Before(pushed) || at.After(time.Now()) {
			s.fail("explained: all clocks are true again, but %s counts as published at %s", f.name, at)
		}
	})
	a.locks = append(a.locks, trueClocks, t.group.path+" data") // a new headquarters believes its clock
	return a
}

// TestEarlierImage_RegistryClockBehind: Harbor dates the push before the image that it replaces, as after a restore.
func TestEarlierImage_RegistryClockBehind(t *testing.T) {
	scenario(t, func(s *sim) {
		hq := s.addGroup(nil, "hq", groupSpec{registries: 1, harbor: true})
		s.start()
		r, f := rand.New(rand.NewPCG(1, 1)), s.ref("app/api:latest")
		earlier := s.newImage(r, f, 1<<10)
		s.publish(r, f, earlier)
		s.publish(r, f, s.newImage(r, f, 1<<10))
		s.sleep(time.Minute)
		hq.sites[0].fake.Host.SetClock(-time.Hour)
		s.publish(r, f, earlier)
		s.converge()
	})
}
