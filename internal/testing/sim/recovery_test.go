package sim

import (
	"flag"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

var alwaysSecured = flag.Bool("sim.secured", false, "secure the tree of each seed, so that each loses its headquarters")

type backup []*adminv1.SaveCatalogResponse

func (b backup) bytes() (data []byte) {
	for _, part := range b {
		data = append(data, part.GetData()...)
	}
	return data
}

func (s *sim) backUp() (saved backup) {
	s.command(s.hq(), "save the catalog", func() (err error) {
		saved, err = ask(s.hq(), all((*process).SaveCatalog), &adminv1.SaveCatalogRequest{})
		return err
	})
	s.say("the catalog is saved")
	return saved
}

// backUpAfter saves the catalog after a time, whatever is under way then. The result waits for that.
func (s *sim) backUpAfter(d time.Duration) func() backup {
	saved := make(chan backup, 1)
	s.background.Go(func() {
		defer close(saved)
		s.sleep(d)
		saved <- s.backUp()
	})
	return func() backup { return <-saved }
}

// loseHeadquarters destroys all machines and registries of headquarters while a city is cut off, and restores a backup. The
// model stays as it is: no site may move back, and all must come to show what clients did last.
func (s *sim) loseHeadquarters(r *rand.Rand, saved backup) {
	defer s.disturb(s.hq())()
	f, away := s.ref("app/web:latest"), pick(r, s.cities()...)
	s.push(r, f, s.newImage(r, f, 1<<10))
	s.converge()
	defer s.impair(away)()
	for _, link := range away.traffic.links {
		link.Cut()
	}
	s.push(r, f, s.newImage(r, f, 1<<10))
	reachable := slices.DeleteFunc(slices.Clone(s.sites), func(t *site) bool { return t.group == away })
	s.convergeAt(reachable)

	s.destroyHeadquarters()
	s.sleep(between(r, 0, time.Minute))
	began := time.Now()
	s.restore(saved)
	s.convergeAt(reachable)
	s.t.Logf("%d groups have recovered after %s", len(s.groups)-1, time.Since(began).Round(time.Second))
	for _, link := range away.traffic.links {
		link.Heal()
	}
	s.awaitFollowers()
	s.converge()
	s.confirmPolicies()
	s.push(r, f, s.newImage(r, f, 1<<10))
	s.converge()
}

// confirmPolicies lets the pushes continue that wait since their repository had a promotion, and perhaps a policy.
func (s *sim) confirmPolicies() {
	var held []string
	s.locked(func() {
		held = s.catalog.Recovery().GetHeld()
		for _, repo := range held {
			wasPromoted := func(f *ref) bool { return f.repo == repo && len(f.rollouts) > 0 }
			if !s.excused(policiesConfirmed, slices.ContainsFunc(s.allRefs(), wasPromoted)) {
				s.violated("explained: the restore holds the pushes to %s, which had no promotion", repo)
			}
		}
	})
	if len(held) > 0 {
		req := &adminv1.FinishRestoreRequest{Order: &treev1.RecoveryOrder{WithoutPolicies: true}}
		s.command(s.hq(), "restore --finish --without-policies", send(s.hq(), (*process).FinishRestore, req))
	}
}

func (s *sim) stopHeadquarters() {
	for _, t := range s.hq().sites {
		t.crash(true)
	}
	s.locked(func() { s.lostAt = time.Now() })
}

// in returns the tag's record in a catalog, or nil.
func (f *ref) in(snap *catalog.Snapshot) *catalogv1.Record {
	rec, _ := snap.Get(catalog.Ref{Repository: f.repo, Tag: f.tag})
	return rec
}

// mayReturnAs reports whether a new headquarters may show another image during the recovery than the lost one did. No group
// knows which that was. So it may be any that a group has, or any at all if no group has returned the last record. During a restored
// rollout, it may also be its own earlier one. s.mu is held.
func (s *sim) mayReturnAs(f *ref, digest string) bool {
	hasIt := func(g *group) bool { return g.demands(f.repo) && slices.Contains(f.values[g][f.survives[g]:], digest) }
	isReturned := slices.ContainsFunc(f.knownBy, func(g *group) bool { return !g.impairedSince(s.lostAt) })
	awaitsWave := s.catalog.ActiveRollout(catalog.Ref{Repository: f.repo, Tag: f.tag}) != nil && slices.Contains(f.values[s.hq()], digest)
	isExplained := !isReturned || awaitsWave || slices.ContainsFunc(s.groups[1:], hasIt)
	return f.restored && digest != f.last(s.hq()) && s.excused(ownImageUnknown, isExplained)
}

// awaitFollowers waits until all sites have the catalog of the new headquarters. That ends the recovery.
func (s *sim) awaitFollowers() {
	for _, t := range s.sites {
		s.until(t.name+" follows", func() error {
			return unless(t.catalog().Position().GetEpoch() == s.hq().sites[0].catalog().Position().GetEpoch(), "it does not")
		})
	}
	s.locked(s.endRecovery)
}

func (s *sim) destroyHeadquarters() {
	s.stopHeadquarters()
	s.noteSurvivors(nil)
	s.wipeHeadquarters()
}

func (s *sim) wipeHeadquarters() {
	hq := s.hq()
	for _, t := range hq.sites {
		s.must(os.RemoveAll(t.dataDir()))
		s.locked(func() { t.unsure = false }) // its registry is new, too
	}
	s.still(func() {
		for _, t := range withRegistry(hq.sites) {
			t.registry.Stop()
			t.registry.wipe()
		}
	})
	s.say("headquarters is destroyed")
}

// restore starts the machines of headquarters, and does what "fanoutctl catalog restore" does.
func (s *sim) restore(saved backup) {
	hq := s.hq()
	s.predictRestore(saved.bytes())
	s.locked(func() { hq.rebuilt, s.observed = true, 0 })
	for _, t := range hq.sites {
		if t.registry != nil && t == t.registryUsers()[0] {
			t.registry.Start()
		}
		t.boot()
	}
	s.sleep(10 * time.Second)
	stream, err := s.root(hq).running().RestoreCatalog(s.ctx)
	s.must(err)
	for _, part := range saved {
		s.must(stream.Send(&adminv1.RestoreCatalogRequest{Data: part.GetData()}))
	}
	resp, err := stream.CloseAndRecv()
	s.must(err)
	s.say("headquarters is restored: %v", resp)
	s.applyBudgetsAgain()
}

func (s *sim) applyBudgetsAgain() {
	hq := s.hq()
	s.countExcuse(budgetsApplied)
	s.command(hq, "apply the budgets again, as the command advises", send(hq, (*process).SetBudgets, &adminv1.SetBudgetsRequest{}))
}

// A bad release is live at the backup, and is rolled back afterwards. A person accepts the new epoch wherever that is asked for.
func TestLostHeadquarters(t *testing.T) {
	scenario(t, func(s *sim) {
		s.certificates = 24 * time.Hour
		province := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "province", groupSpec{registries: 1})
		s.addGroup(province, "city", groupSpec{registries: 1})
		s.start()
		p := newPipeline(s, stagedProject+"web")
		p.promoteAs(p.build(), "live")
		last := p.promoteAs(p.build(), "live")
		saved := s.backUp()
		last.rollBack()
		s.converge()

		defer s.disturb(s.hq())()
		s.destroyHeadquarters()
		s.restore(saved)
		for _, g := range s.groups[1:] {
			s.sleep(time.Minute)
			_, err := ask(g, (*process).AcceptEpoch, &adminv1.AcceptEpochRequest{})
			s.must(err)
		}
		s.converge()
	})
}

// startThreeTiers starts headquarters, a province and a city with one member each, and pushes one tag several times.
// The backup has only the first push.
func (s *sim) startThreeTiers() (city *group, f *ref, saved backup) {
	province := s.addGroup(s.addGroup(nil, "hq", groupSpec{registries: 1}), "province", groupSpec{registries: 1})
	city = s.addGroup(province, "city", groupSpec{registries: 1})
	s.start()

	r := rand.New(rand.NewPCG(1, 1))
	f = s.ref("app/web:latest")
	for range 6 {
		s.push(r, f, s.newImage(r, f, 1<<10))
		if saved == nil {
			saved = s.backUp()
		}
	}
	s.converge()
	return city, f, saved
}

// A frozen city loses its disk after a restore. A push from after the restore must not count as older than the freeze.
func TestFreezeOutlivesRestore(t *testing.T) {
	scenario(t, func(s *sim) {
		s.certificates = 24 * time.Hour
		city, f, saved := s.startThreeTiers()
		frozenImage := s.current(f)
		s.freeze(city, time.Hour, false /* thaws */)

		defer s.disturb(s.hq())()
		s.destroyHeadquarters()
		s.restore(saved)
		s.awaitFollowers()

		r := rand.New(rand.NewPCG(2, 2))
		s.push(r, f, s.newImage(r, f, 1<<10))
		city.sites[0].lose(wholeDataDir, true, 0)
		s.until("the city has its image again", func() error {
			return unless(city.sites[0].shows(f) == frozenImage, "it has not")
		})
	})
}

// Without signatures, no group follows a restore by itself. The periodic checks go on meanwhile.
func TestChecksAfterRestore(t *testing.T) {
	scenario(t, func(s *sim) {
		_, _, saved := s.startThreeTiers()
		s.watch()

		recovered := s.disturb(s.hq())
		s.destroyHeadquarters()
		s.restore(saved)
		recovered()
		s.sleep(3 * time.Minute)
	})
}

// recovery loses headquarters after some pushes that its backup lacks.
func (x *largeTree) recovery() {
	r, f := rand.New(rand.NewPCG(1, 1)), x.ref("app/web:latest")
	x.push(r, f, x.smallImage(f.repo, 1000, scaleLayer))
	saved := x.backUp()
	x.await(x.pushMany(3, time.Second, scaleLayer), x.below())
	x.measure("the loss of headquarters", func() { x.loseHeadquarters(r, saved) })
}
