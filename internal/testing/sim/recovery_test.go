package sim

import (
	"flag"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

var alwaysSecured = flag.Bool("sim.secured", false, "secure the tree of each seed, so that each loses its headquarters")

type backup []*adminv1.SaveCatalogResponse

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
	s.unpublishDestroyed()
	s.convergeAt(reachable)
	s.t.Logf("%d groups have recovered after %s", len(s.groups)-1, time.Since(began).Round(time.Second))
	for _, link := range away.traffic.links {
		link.Heal()
	}
	s.converge()
	s.confirmPolicies()
	s.push(r, f, s.newImage(r, f, 1<<10))
	s.converge()
}

// isHalfway reports whether a rollout has ended without giving its image to all groups, and they still differ. s.mu is held.
func (s *sim) isHalfway(f *ref) bool {
	endedHalfway := func(x *rollout) bool {
		return x.state.GetPhase() == catalog.RolloutAborted || x.resumed && len(x.failedGroups()) > 0
	}
	differs := func(g *group) bool { return f.last(g) != f.last(s.hq()) }
	return slices.ContainsFunc(f.rollouts, endedHalfway) && slices.ContainsFunc(s.groups, differs)
}

// awaitsDecision reports whether a site rightly asks a person which image a tag should have after a restore.
func (s *sim) awaitsDecision(m *adminv1.TreeMember) bool {
	if m.GetTrouble().GetExactCause() != "newer-than-backup" {
		return false
	}
	isUndecided := func(f *ref) bool { return f.undecided }
	return s.excused(undecidedTag, s.is(func() bool { return slices.ContainsFunc(s.allRefs(), isUndecided) }))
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

// unpublishDestroyed gives up the tags whose only copies were at headquarters. Until a person does that or pushes them again,
// headquarters is right to report them as lost.
func (s *sim) unpublishDestroyed() {
	var names []string
	s.locked(func() {
		for _, f := range s.refs {
			if f.onlyAtHeadquarters {
				names = append(names, f.name)
			}
		}
	})
	slices.Sort(names)
	for _, name := range names {
		ref, err := catalog.ParseRef(name)
		s.must(err)
		mayRefuse := func() bool {
			_, isInBackup := s.catalog.Get(ref)
			return !isInBackup || s.catalog.ActiveRollout(ref) != nil
		}
		s.attempt(s.hq(), "unpublish "+name, mayRefuse, send(s.hq(), (*process).Unpublish, &adminv1.UnpublishRequest{Ref: name}))
	}
}

func (s *sim) destroyHeadquarters() {
	hq := s.hq()
	s.locked(func() {
		for _, g := range s.groups { // all records come down again, and so do the requests for the images, but no blob
			g.traffic.allowed += overheadPerImage * int64(len(s.images))
		}
		for _, f := range s.refs {
			f.restored, f.undecided = true, s.isHalfway(f)
			f.changes++
			f.onlyAtHeadquarters = !slices.ContainsFunc(hq.children, func(g *group) bool { return g.demands(f.repo) })
			for _, t := range withRegistry(hq.sites) {
				t.loses(f)
			}
		}
	})
	for _, t := range hq.sites {
		t.crash(true)
		s.must(os.RemoveAll(t.dataDir()))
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

// recovery loses headquarters after some pushes that its backup lacks.
func (x *largeTree) recovery() {
	r, f := rand.New(rand.NewPCG(1, 1)), x.ref("app/web:latest")
	x.push(r, f, x.smallImage(f.repo, 1000, scaleLayer))
	saved := x.backUp()
	x.await(x.pushMany(3, time.Second, scaleLayer), x.below())
	x.measure("the loss of headquarters", func() { x.loseHeadquarters(r, saved) })
}
