package agent

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/pkg/agent/internal/observe/report"
)

// TestTree_WorstAndLag: a group reports its own state, and the worst state below it with its place. The lag
// is the age of the oldest revision that a site lacks, not the time since its last report.
func TestTree_WorstAndLag(t *testing.T) { inWorld(t, testTreeWorstAndLag) }

func testTreeWorstAndLag(t *testing.T) {
	oci := runTree(t, nil, "hq")["hq"] // the registry of the province
	g := newGate(t, "http://"+oci.reg)
	g.refuseRequests(func(r *http.Request) bool {
		return r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/app/web/")
	})
	tree := runTree(t, map[string]*gate{"hq/gd": g}, "hq", "hq/gd")
	hq := tree["hq"]
	hq.push("app/web:1")
	tree["hq/gd"].waitRefState("app/web:1", "failed")
	var groups []*adminv1.TreeGroup
	eventually(t, "headquarters reports it", func() error {
		groups = hq.overview.Tree("").GetGroups()
		if len(groups) != 2 || len(groups[1].GetMembers()) != 1 ||
			groups[1].GetMembers()[0].GetState() != "degraded" || groups[0].GetState() != "synced" {
			return fmt.Errorf("%v", groups)
		}
		return nil
	})
	top, gd := groups[0], groups[1]
	if top.GetWorst() != "degraded" || top.GetWorstAt() != "hq/gd" || gd.GetWorst() != "degraded" {
		t.Errorf("the worst: %v", groups)
	}
	m := gd.GetMembers()[0]
	if m.GetLag() != 0 || m.GetLagSeconds() <= 0 || gd.GetLagSeconds() < m.GetLagSeconds() || top.GetLagSeconds() != 0 {
		t.Errorf("lag: %v, of the group %f, at headquarters %f", m, gd.GetLagSeconds(), top.GetLagSeconds())
	}
	if m.GetDisk().GetTotal() <= 0 || m.GetDisk().GetFree() <= 0 || m.GetRegistryDisk() != nil ||
		top.GetMembers()[0].GetRegistryDisk().GetTotal() <= 0 {
		t.Errorf("disks: %v, %v", m, top.GetMembers()[0])
	}
	hung, release := make(chan struct{}), make(chan struct{})
	once := sync.OnceFunc(func() { close(hung) })
	let := sync.OnceFunc(func() { close(release) })
	t.Cleanup(let)
	g.refuseRequests(func(r *http.Request) bool {
		if r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/app/web/") {
			once()
			<-release
		}
		return false
	})
	tree["hq/gd"].queue.Hurry()
	<-hung
	eventually(t, "it is degraded while the next attempt hangs", func() error {
		m := hq.overview.Tree("").GetGroups()[1].GetMembers()[0]
		if m.GetState() != "degraded" || !strings.Contains(m.GetReason(), "app/web:1") ||
			m.GetTrouble().GetStatus() != http.StatusForbidden ||
			!strings.Contains(m.GetReason(), "tried again now") {
			return fmt.Errorf("%v", m)
		}
		return nil
	})
	let()
	eventually(t, "it recovers", func() error {
		groups := hq.overview.Tree("").GetGroups()
		if groups[0].GetWorst() != "synced" || groups[1].GetLagSeconds() != 0 {
			return fmt.Errorf("%v", groups)
		}
		return nil
	})
}

// TestTree_RateOfNothing: the rate is an average over some seconds, but 0 as soon as no transfer is active.
func TestTree_RateOfNothing(t *testing.T) { inWorld(t, testTreeRateOfNothing) }

func testTreeRateOfNothing(t *testing.T) {
	tree := runTree(t, nil, "hq", "hq/gd")
	hq, gd := tree["hq"], tree["hq/gd"]
	hq.push("app/web:1")
	eventually(t, "content arrives", func() error {
		if gd.sites.Fetcher.Rate() == 0 {
			return errors.New("the rate is 0")
		}
		return nil
	})
	gd.waitRefState("app/web:1", "")
	eventually(t, "no transfer is active", func() error {
		if n := len(gd.sites.Fetcher.Active()); n > 0 {
			return fmt.Errorf("%d are", n)
		}
		return nil
	})
	mean := gd.sites.Fetcher.Rate()
	if h := gd.health.Describe(new(report.Tally), 1, false); mean == 0 || h.GetRate() != 0 {
		t.Errorf("the mean is %d, and the rate %d", mean, h.GetRate())
	}
	eventually(t, "headquarters reports it", func() error {
		for _, g := range hq.overview.Tree("hq/gd").GetGroups() {
			if m := g.GetMembers()[0]; m.GetState() != "synced" || m.GetRate() != 0 {
				return fmt.Errorf("%v", m)
			}
		}
		return nil
	})
}

// TestTree_MemberAway: a group has the state of its worst site. Whether its root answers is a separate
// field.
func TestTree_MemberAway(t *testing.T) { inWorld(t, testTreeMemberAway) }

func testTreeMemberAway(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	for _, c := range []struct {
		g       *treev1.GroupHealth
		answers bool
	}{
		{&treev1.GroupHealth{Group: "hq/gd", Root: "gd-b", State: "unreachable", Reason: "gd-a: no contact", LastContact: timestamppb.Now()}, true},
		{&treev1.GroupHealth{Group: "hq/gd", Root: "gd-b", State: "unreachable", Reason: "its stream broke", LastContact: timestamppb.Now(), Lost: true}, false},
		{&treev1.GroupHealth{Group: "hq/gd", State: "unknown"}, false},
	} {
		g := hq.overview.TreeGroup(c.g, []*treev1.SiteHealth{
			{Site: "gd-a", Group: "hq/gd", State: "unreachable"}, {Site: "gd-b", Group: "hq/gd", State: "synced"},
		}, 0)
		if g.GetState() != "unreachable" || g.GetAnswers() != c.answers || g.GetLastContact() != c.g.GetLastContact() {
			t.Errorf("%v: %v", c.g, g)
		}
	}
}

// TestTree_LagOfTheUnheard: the lag of a site that has not reported yet is unknown. A site that reports an
// empty catalog lacks everything.
func TestTree_LagOfTheUnheard(t *testing.T) { inWorld(t, testTreeLagOfTheUnheard) }

func testTreeLagOfTheUnheard(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	hq.push("app/web:1")
	var head uint64
	eventually(t, "it is published", func() error {
		if head = hq.Node.Roster().Head; head == 0 {
			return errors.New("nothing is")
		}
		return nil
	})
	tick(t)
	of := func(g *treev1.GroupHealth, h *treev1.SiteHealth) *adminv1.TreeGroup {
		return hq.overview.TreeGroup(g, []*treev1.SiteHealth{h}, head)
	}
	away := of(&treev1.GroupHealth{Group: "hq/gd", State: "unreachable"},
		&treev1.SiteHealth{Site: "gd-a", Group: "hq/gd", State: "unreachable"})
	if m := away.GetMembers()[0]; away.GetLag() != 0 || away.GetLagSeconds() != 0 || m.GetLag() != 0 || m.GetLagSeconds() != 0 {
		t.Errorf("an unknown lag: %v", away)
	}
	starting := of(&treev1.GroupHealth{Group: "hq/gd", Position: &catalogv1.Position{Revision: head}},
		&treev1.SiteHealth{Site: "gd-a", Group: "hq/gd", State: "unknown", LastContact: timestamppb.Now(),
			Starting: true})
	if m := starting.GetMembers()[0]; starting.GetLagSeconds() != 0 || m.GetLag() != 0 || m.GetLagSeconds() != 0 {
		t.Errorf("a site that is starting: %v", starting)
	}
	empty := of(&treev1.GroupHealth{Group: "hq/gd", Position: &catalogv1.Position{}},
		&treev1.SiteHealth{Site: "gd-a", Group: "hq/gd", LastContact: timestamppb.Now()})
	if m := empty.GetMembers()[0]; empty.GetLag() != head || empty.GetLagSeconds() <= 0 ||
		m.GetLag() != head || m.GetLagSeconds() <= 0 {
		t.Errorf("an empty site: %v", empty)
	}
}

// TestWhere_SinceIsNotBeforeThePush: an unreachable site waits for a ref since the push, or since its last
// contact if that was later.
func TestWhere_SinceIsNotBeforeThePush(t *testing.T) { inWorld(t, testWhereSinceIsNotBeforeThePush) }

func testWhereSinceIsNotBeforeThePush(t *testing.T) {
	hq := runTree(t, nil, "hq")["hq"]
	ref := refOf("app/web:1")
	hq.push(ref.String())
	eventually(t, "it is published", func() error {
		if raw, _ := hq.desired.Record(ref); raw == nil {
			return errors.New("it is not")
		}
		return nil
	})
	raw, _ := hq.desired.Record(ref)
	pushed := raw.GetPublishedAt().AsTime()
	for heard, want := range map[*timestamppb.Timestamp]time.Time{
		timestamppb.New(pushed.Add(-time.Hour)): pushed, timestamppb.New(pushed.Add(time.Hour)): pushed.Add(time.Hour),
	} {
		s := hq.overview.SiteRef(hq.Node.Health(ref),
			&treev1.SiteHealth{Site: "gd-a", Group: "hq/gd", State: "unreachable", LastContact: heard}, ref, raw)
		if s.GetState() != "waiting" || !s.GetSince().AsTime().Equal(want) {
			t.Errorf("last contact %v: %v, pushed at %v", heard, s, pushed)
		}
	}
	// If a site has never reported, the state of its tags is unknown.
	if s := hq.overview.SiteRef(hq.Node.Health(ref), &treev1.SiteHealth{Site: "gd-a", Group: "hq/gd", State: "unreachable", Reason: "no report since"}, ref, raw); s.GetState() != "unknown" || s.GetReason() != "no report since" {
		t.Errorf("a site that never reported: %v", s)
	}
	// A report lists a limited number of pending refs. A ref that is not listed may be pending or
	// delivered.
	long := &treev1.SiteHealth{
		Site: "gd-a", Group: "hq/gd", State: "syncing", Revision: raw.GetRevision(), PendingTotal: 5000, PendingFrom: 1,
	}
	if s := hq.overview.SiteRef(hq.Node.Health(ref), long, ref, raw); s.GetState() != "waiting" ||
		!strings.Contains(s.GetReason(), "5000 refs") {
		t.Errorf("not listed in a report with gaps: %v", s)
	}
	// A group that has just subscribed to a repository reports nothing pending until it has the records.
	for _, c := range []struct{ received, state string }{{"db/**", "waiting"}, {"app/**", "delivered"}} {
		part := &catalogv1.Scope{AnyOf: []*catalogv1.Subscription{{Repositories: []string{c.received}}}}
		h := &treev1.SiteHealth{Site: "gd-a", Group: "hq/gd", State: "synced", Revision: raw.GetRevision(), Received: part}
		if s := hq.overview.SiteRef(hq.Node.Health(ref), h, ref, raw); s.GetState() != c.state {
			t.Errorf("the group has received %s: %v", c.received, s)
		}
	}
}

// An agent that has no catalog yet does not call a site synced, since that site may lack what the groups between them have.
func TestTree_ReaderWithoutCatalog(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		all := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"})
		all["hq"].kill()
		reader := all["gd"]
		reader.destroy()
		reader.start()

		city := &treev1.GroupHealth{Group: "hq/gd/sz", Position: &catalogv1.Position{Epoch: "e1", Revision: 7}}
		sites := []*treev1.SiteHealth{{Site: "sz", Group: "hq/gd/sz", State: "synced"}}
		if got := reader.agent.overview.TreeGroup(city, sites, 0 /* head */).GetMembers()[0].GetState(); got != "behind" {
			t.Errorf("the site is %s", got)
		}
	})
}
