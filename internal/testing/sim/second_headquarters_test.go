package sim

import (
	"bytes"
	"os"
	"path/filepath"
	"slices"
	"time"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A spare machine, or one of a headquarters that was replaced, is in a group of its own with the path of headquarters. The
// model follows neither its catalog nor its own registry.

func (s *sim) otherHeadquarters() *group {
	return &group{groupSpec: s.hq().groupSpec, path: s.hq().path, faults: 1}
}

func (t *site) isSpare() bool { return t.group.parent == nil && t.group != t.s.hq() }

func (s *sim) addSpare(name string) *site {
	g := s.otherHeadquarters()
	t := &site{s: s, name: name, group: g, host: s.world.Host(name, g.path), destroyed: map[*image]time.Time{}}
	g.sites = []*site{t}
	t.issueCertificate()
	s.rearrange(func() { s.spares = append(s.spares, t) })
	return t
}

func (s *sim) addStandby(name string) *site {
	t := s.addSpare(name)
	t.standby = true
	s.command(s.hq(), "add "+name,
		send(s.hq(), (*process).AddMember, &adminv1.AddMemberRequest{Site: name, RaftAddress: t.host.Addr(raftPort)}))
	t.boot()
	s.until(name+" is a standby", func() error { return unless(t.catalog().Member(name).GetStandby(), "it is not") })
	s.sleep(20 * time.Second) // the provinces learn its address
	return t
}

// catalog returns that of the site's latest agent.
func (t *site) catalog() *catalog.Snapshot {
	if a := t.running().supervisor.Agent(); a != nil {
		return a.Node.Catalog()
	}
	return catalog.New().Snapshot()
}

// leaveStandby stops a standby, and returns its catalog.
func (t *site) leaveStandby() []byte {
	var saved bytes.Buffer
	_, err := t.catalog().Portable().WriteTo(&saved)
	t.s.must(err)
	t.stop()
	t.standby = false
	return saved.Bytes()
}

// bootFrom starts an agent that has only a saved catalog, as after "fanoutctl restore".
func (t *site) bootFrom(saved []byte) {
	t.boots++
	t.s.must(os.MkdirAll(t.dataDir(), 0o700))
	t.s.must(os.WriteFile(filepath.Join(t.dataDir(), recovery.CatalogFile), saved, 0o600))
	t.boot()
	t.s.say("%s starts as a restored headquarters", t.name)
}

// finishRestore does what "fanoutctl restore --finish --skip-offline" does.
func (s *sim) finishRestore(g *group) {
	s.sleep(time.Minute)
	req := &adminv1.FinishRestoreRequest{Order: &treev1.RecoveryOrder{SkipOffline: true}}
	s.command(g, "restore --finish", send(g, (*process).FinishRestore, req))
}

// takeOver puts a standby in the place of the stopped machines of headquarters. It returns their group.
func (s *sim) takeOver(standby *site) (former *group) {
	s.reach(standbyTookOver)
	hq, former := s.hq(), s.otherHeadquarters()
	saved := standby.leaveStandby()
	s.predictRestore(saved)
	standby.addRegistry()
	s.rearrange(func() {
		former.sites, former.founder = hq.sites, hq.founder
		for _, t := range former.sites {
			t.group = former
		}
		s.spares, s.sites = append(s.spares, former.sites...), append([]*site{standby}, s.sites[len(former.sites):]...)
		standby.group, hq.sites, hq.registries, hq.witness = hq, []*site{standby}, 1, false
		hq.rebuilt, s.observed = true, 0
		for _, f := range s.allRefs() {
			f.reached[standby] = f.reached[former.sites[0]]
		}
	})
	standby.bootFrom(saved)
	s.finishRestore(hq)
	s.applyBudgetsAgain()
	return former
}

// letReturn starts a headquarters that was replaced, until it says so.
func (s *sim) letReturn(former *group) {
	s.say("the old headquarters returns")
	for _, t := range former.sites {
		t.boot()
	}
	s.awaitCause(former, "headquarters-replaced")
	for _, t := range former.sites {
		t.crash(true)
	}
}

// awaitCause waits until a member of a headquarters reports a problem.
func (s *sim) awaitCause(g *group, cause string) {
	isCause := func(t *treev1.Trouble) bool { return t.GetCause() == cause || t.GetExactCause() == cause }
	reports := func(m *adminv1.TreeMember) bool {
		return isCause(m.GetTrouble()) || slices.ContainsFunc(m.GetOtherTroubles(), isCause)
	}
	s.until("status reports "+cause, func() error {
		trees, err := ask(g, all((*process).Tree), &adminv1.TreeRequest{})
		return unless(err == nil && slices.ContainsFunc(trees[0].GetGroups()[0].GetMembers(), reports), "it does not: %v", err)
	})
}
