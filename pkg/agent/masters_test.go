package agent

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/testing/world"
	"github.com/fanout-io/fanout/pkg/registry/registrytest"
	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Any one process may be down, at the root or not. What is pushed meanwhile is published by a working master. When the
// process is back, all registries become equal without any command, and no conflict is listed.
func TestTwoMastersAnyOneDown(t *testing.T) { inWorld(t, testTwoMastersAnyOneDown) }

func testTwoMastersAnyOneDown(t *testing.T) {
	m := startMasters(t, spec{own: true})
	const moving, fixed = "app/web:latest", "app/web:fixed"
	m.push(m.a, moving)
	m.push(m.a, fixed)
	m.waitSettled()
	for _, root := range []*site{m.a, m.b} {
		without := func(what string, stop, start func(), working ...*site) {
			t.Logf("%s is down, and %s was the root", what, root.name)
			root.becomeRoot()
			stop()
			for _, at := range working {
				m.push(at, fmt.Sprintf("app/%s:%s-%s", what, at.name, root.name))
			}
			m.push(working[0], moving)
			m.waitServeAll(append(working, m.gd)...)
			start()
			m.waitSettled()
			m.b.requireNoConflicts()
		}
		notify := func(on bool) { m.a.killRegistry(); m.a.startRegistry(on) }
		without("registry", m.a.killRegistry, func() { m.a.startRegistry(true) }, m.b)
		without("agent", m.a.kill, func() {
			notify(false) // only a sweep can find these
			m.push(m.a, "app/unheard:"+root.name)
			m.push(m.a, fixed)
			notify(true)
			m.a.start()
		}, m.b)
		without("witness", m.w.kill, func() {
			root.waitDoctorCheck("quorum", "warn", "3 members", "hq-w can't be reached now", "while one more is down, nothing is published")
			m.w.start()
		}, m.a, m.b)
	}
	eventually(t, "the metrics say how many follow the root, and how far each is", func() error {
		for _, s := range []*site{m.a, m.b, m.w} {
			connected, revision := sumMetric("fanout_tree_members_connected", s), sumMetric("fanout_tree_revision", s)
			if connected != 3*sumMetric("fanout_tree_root", s) || revision != sumMetric("fanout_tree_head_revision", m.a) || revision == 0 {
				return fmt.Errorf("%s has %v members and revision %v", s.name, connected, revision)
			}
		}
		return nil
	})
}

// A tag moves from master to master and back to what it showed before, while every registry sends notifications, sweeps
// run, and an agent is killed after it has put the tag. The catalog has exactly one revision for each push.
func TestLoopsAreImpossible(t *testing.T) { inWorld(t, testLoopsAreImpossible) }

func testLoopsAreImpossible(t *testing.T) {
	m := startMasters(t, spec{own: true, extra: "sweep: {interval: 1s}\n"})
	first, second := image(1<<10, 1), image(1<<10, 1)
	move := func(at *site, img registrytest.Image) {
		m.pushed["app/web:latest"] = at.push("app/web:latest", img)
		m.waitSettled()
	}
	move(m.a, first)
	move(m.b, second)
	move(m.a, first) // hq-b showed it before, and its own agent put it
	m.b.kill()
	m.b.start()
	m.b.waitReady()
	move(m.b, second)
	m.gd.kill()
	m.gd.start()
	m.gd.waitReady()
	time.Sleep(6 * time.Second) // for some sweeps
	for _, s := range []*site{m.a, m.b, m.gd} {
		if revision := sumMetric("fanout_tree_revision", s); revision != 4 {
			t.Errorf("%s is at revision %v after 4 pushes", s.name, revision)
		}
	}
}

// An agent comes back with an empty disk beside an unchanged registry. Content that is there does not cross a link again.
// Old tags are not treated as pushes, but what was pushed meanwhile is.
func TestAgentsDataLost(t *testing.T) { inWorld(t, testAgentsDataLost) }

func testAgentsDataLost(t *testing.T) {
	m := startMasters(t, spec{own: true})
	lose := func(s *site) { s.kill(); must(t, os.RemoveAll(filepath.Join(s.dir, "data"))) }
	for i := range 4 {
		ref := fmt.Sprintf("app/web-%d:1", i)
		m.pushed[ref] = m.a.push(ref, image(2*chatter, 1))
	}
	m.waitSettled()

	// A province, with a tag that was changed there meanwhile, and one that headquarters never had.
	local := m.gd.push("local/x:1", image(1<<10, 1))
	lose(m.gd)
	m.gd.push("app/web-0:1", image(1<<10, 1))
	carried := startLinkMeter(t, m.a.world.Link("hq", "hq/gd"))
	m.gd.start()
	m.waitSettled()
	carried(0, 0)
	m.gd.waitServes("local/x:1", local)

	// A member of headquarters: one tag was pushed elsewhere meanwhile, one here.
	lose(m.b)
	time.Sleep(3 * time.Second) // so that the times of the pushes decide
	m.push(m.a, "app/web-1:1")
	m.waitServeAll(m.gd)
	m.push(m.b, "app/web-2:1")
	m.b.start()
	m.waitSettled()
}

// A tag is pushed at one master, and a moment later at the other, while the first push is on its way there, is being put,
// or was put. All sites end with the later push, or it is listed as a conflict. It never just disappears.
func TestNoPushIsLostBetweenTwoMasters(t *testing.T) { inWorld(t, testNoPushIsLost) }

func testNoPushIsLost(t *testing.T) {
	m := startMasters(t, spec{own: true})
	m.a.world.Link(world.Anywhere, world.Anywhere).Shape(0, time.Millisecond)
	later := map[string]string{}
	for i := range 20 {
		ref := fmt.Sprint("app/web:", i)
		if i%2 == 0 {
			m.push(m.a, ref) // half of the tags exist already
		}
		m.push(m.a, ref)
		time.Sleep(time.Duration(i) * time.Millisecond)
		later[ref] = m.b.push(ref, image(1<<10, 1))
	}
	time.Sleep(10 * time.Second)
	for ref, digest := range later {
		if m.a.checkConflictLoser(digest) != nil {
			m.pushed[ref] = digest
		}
	}
	m.waitSettled()
}

// A master's agent is about to put the tag of a push at the other master. At that moment, a client pushes the tag here and
// publishes it. The agent's put overwrites that push, but all registries end with it.
func TestPublishDuringADelivery(t *testing.T) { inWorld(t, testPublishDuringADelivery) }

func testPublishDuringADelivery(t *testing.T) {
	const ref = "app/web:1"
	m, g := startGatedMasters(t)
	waiting := make(chan struct{})
	once := sync.OnceFunc(func() { close(waiting) })
	g.refuseRequests(func(r *http.Request) bool {
		if putsTag(r) {
			once()
			time.Sleep(3 * time.Second)
		}
		return false
	})
	m.push(m.a, ref)
	<-waiting
	g.refuseRequests(nil)
	m.push(m.b, ref)
	eventually(t, "publish answers with what was pushed there", func() error {
		answers, err := m.b.publish(&adminv1.PublishRequest{Ref: ref})
		if !slices.ContainsFunc(answers, func(p *adminv1.PublishResponse) bool { return p.GetDigest() == m.pushed[ref] }) {
			return errors.Join(err, fmt.Errorf("it answers %v", answers))
		}
		return err
	})
	time.Sleep(3 * time.Second)
	m.waitSettled()
}

// A person who wants neither image deletes the tag, and keeps none. No image comes back for that.
func TestConflictOverADeletedTag(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		const ref = "app/web:1"
		m, _ := startGatedMasters(t)
		m.a.becomeRoot()
		m.b.kill()
		m.push(m.a, ref)
		lost := m.b.push(ref, image(1<<10, 1))
		m.waitServeAll(m.gd)
		m.b.start()
		eventually(t, "the conflict is listed", func() error { return m.a.checkConflictLoser(lost) })

		keepNone := &adminv1.SettleConflictRequest{Ref: ref, Keep: "none"}
		_, err := m.a.admin.SettleConflict(t.Context(), keepNone)
		must(t, checkContains(fmt.Sprint(err), "InvalidArgument", "unpublish it first", lost))

		m.a.unpublish(ref)
		settled, err := m.a.admin.SettleConflict(t.Context(), keepNone)
		must(t, err)
		if settled.GetDigest() != "" || !slices.Equal(settled.GetLosers(), []string{lost}) {
			t.Errorf("the answer is %v", settled)
		}

		time.Sleep(time.Minute)
		must(t, m.b.checkGone(ref))
		m.a.requireNoConflicts()
		must(t, m.gd.checkGone(ref))
	})
}

// A conflict is resolved while a master still shows the push that lost, because its registry accepts no tags. At each
// attempt, its agent sees the two pushes again, but must not list them again, or take the loser for a new push.
func TestResolvedConflictStaysResolved(t *testing.T) { inWorld(t, testResolvedConflict) }

func testResolvedConflict(t *testing.T) {
	const ref = "app/web:1"
	m, g := startGatedMasters(t)
	m.a.becomeRoot()
	m.b.kill()
	m.push(m.a, ref)
	lost := m.b.push(ref, image(1<<10, 1))
	m.waitServeAll(m.gd)
	var refused atomic.Int64
	g.refuseRequests(func(r *http.Request) bool { return putsTag(r) && refused.Add(1) > 0 })
	m.b.start()
	eventually(t, "the conflict is listed", func() error { return m.a.checkConflictLoser(lost) })
	_, err := m.a.admin.SettleConflict(t.Context(), &adminv1.SettleConflictRequest{Ref: ref, Keep: m.pushed[ref]})
	must(t, err)
	refused.Store(0)
	until(t, "hq-b has tried again", func() bool { return refused.Load() >= 3 })
	m.a.requireNoConflicts()
	g.refuseRequests(nil)
	m.waitSettled()
	m.a.requireNoConflicts()
}

func TestConflict_NamesVersions(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		m := startMasters(t, spec{own: true})
		m.a.becomeRoot()
		won, lost := image(1<<10, 1), image(1<<10, 1)
		m.b.waitServes("app/web:2.4.0", m.a.push("app/web:2.4.0", won))
		m.b.waitServes("app/web:2.5.0", m.a.push("app/web:2.5.0", lost))
		m.b.kill()
		m.gd.waitServes("app/web:live", m.a.push("app/web:live", won))
		loser := m.b.push("app/web:live", lost)
		m.b.start()
		eventually(t, "the conflict is listed", func() error { return m.a.checkConflictLoser(loser) })
		r, err := m.a.admin.Conflicts(t.Context(), &adminv1.ConflictsRequest{})
		must(t, err)
		if c := r.GetConflicts()[0]; c.GetWinner().GetVersion() != "2.4.0" || c.GetLoser().GetVersion() != "2.5.0" {
			t.Errorf("the conflict is %v", c)
		}
	})
}

// A root can lose its leadership during a command, and then still answers from its own catalog.
func TestChangeIsSeenByItsProposer(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		m := startMasters(t, spec{fake: true})
		m.a.becomeRoot()
		m.a.linkTo(m.b).Shape(0, 10*time.Millisecond)
		freeze := &catalogv1.Freeze{Group: "hq", Until: timestamppb.New(time.Now().Add(time.Hour))}
		must(t, m.b.agent.member.Change(t.Context(), "test",
			&catalogv1.Change{Kind: &catalogv1.Change_SetFreeze{SetFreeze: &catalogv1.SetFreeze{Freeze: freeze}}}))
		if m.b.agent.Node.Catalog().Freeze() == nil {
			t.Error("the member does not have its own change")
		}
	})
}

// Two masters become equal again without any command: after one was down, after the other was, and after the network
// between them failed while both received pushes.
func TestTwoMastersRepairThemselves(t *testing.T) { inWorld(t, testTwoMastersRepairThemselves) }

func testTwoMastersRepairThemselves(t *testing.T) {
	m := startMasters(t, spec{own: true})
	other := map[*site]*site{m.a: m.b, m.b: m.a}
	m.push(m.a, "app/web:latest")
	m.push(m.b, "app/api:latest")
	m.waitSettled()
	for _, down := range []*site{m.a, m.b} {
		down.killRegistry()
		down.kill()
		m.push(other[down], "app/web:latest")
		m.push(other[down], "app/web:without-"+down.name)
		m.waitServeAll(other[down], m.gd)
		down.startRegistry(true)
		down.start()
		m.waitSettled()
	}
	m.a.requireNoConflicts()

	for i, root := range []*site{m.a, m.b} {
		cut, link := other[root], m.a.linkTo(m.b)
		root.becomeRoot()
		link.Silence() // the witness still reaches both
		atBoth := "app/web:at-both-under-" + root.name
		lost := cut.push(atBoth, image(1<<10, 1))
		cut.push("app/api:latest", image(1<<10, 1))
		m.push(root, atBoth)
		m.push(root, "app/web:latest")
		m.waitServeAll(root, m.gd)
		time.Sleep(3 * time.Second) // so that the times of the pushes decide
		m.push(cut, "app/web:latest")
		m.push(cut, "app/web:only-at-"+cut.name)
		m.push(root, "app/api:latest")
		time.Sleep(time.Second)
		must(t, root.checkGone("app/web:only-at-"+cut.name))
		link.Heal()
		m.waitSettled()
		// Only of two pushes at about the same time is it unknown which was later.
		eventually(t, "the push that lost is listed", func() error { return m.b.checkConflictLoser(lost) })
		if got, err := m.b.admin.Conflicts(t.Context(), &adminv1.ConflictsRequest{}); len(got.GetConflicts()) != i+1 {
			t.Errorf("conflicts: %v, %v", got, err)
		}
	}
}
