package health_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/tree/internal/health"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"
)

// TestHealth_PendingIsBounded: a site lists its oldest and its newest refs, and tells a root that reads no index
// where the list has gaps.
func TestHealth_PendingIsBounded(t *testing.T) {
	table := health.NewFixture("hq/gd", "gd-a", "gd-a")
	pending := map[string]*treev1.PendingRef{}
	for i := range 1500 {
		pending[fmt.Sprintf("app:v%d", i)] = &treev1.PendingRef{Revision: uint64(i + 1)}
	}
	table.Report(&treev1.SiteHealth{Site: "gd-a", Group: "hq/gd", Revision: 1500}, pending)
	u, _ := table.Diff()
	h := u.Sites[0]
	if h.PendingTotal != 1500 || h.PendingFrom != 1001 || len(table.PendingOf("gd-a")) != 1200 {
		t.Errorf("total %d, from %d, kept %d", h.PendingTotal, h.PendingFrom, len(table.PendingOf("gd-a")))
	}
	for i := range 700 {
		delete(pending, fmt.Sprintf("app:v%d", i))
	}
	table.Report(&treev1.SiteHealth{Site: "gd-a", Group: "hq/gd", Revision: 1500}, pending)
	u, _ = table.Diff()
	h = u.Sites[0]
	if h.PendingTotal != 800 || h.PendingFrom != 0 || len(table.PendingOf("gd-a")) != 800 {
		t.Errorf("total %d, from %d, kept %d", h.PendingTotal, h.PendingFrom, len(table.PendingOf("gd-a")))
	}
}

func TestHealth_ChildReportsOnlySubtree(t *testing.T) {
	hq := health.NewFixture("hq", "", "hq-a")
	gd, hn := hq.Source("hq/gd"), hq.Source("hq/hn")
	say := func(s *health.Fixture, u *treev1.HealthUpdate, ignored int) {
		t.Helper()
		n, err := s.Merge(u)
		if err != nil || n != ignored {
			t.Errorf("%d ignored, %v; want %d", n, err, ignored)
		}
	}
	say(hn, &treev1.HealthUpdate{Full: true, Sites: []*treev1.SiteHealth{
		{Site: "hn-a", Group: "hq/hn", State: "synced"}}, Groups: []*treev1.GroupHealth{{Group: "hq/hn"}}}, 0)
	say(gd, &treev1.HealthUpdate{
		Full: true,
		Groups: []*treev1.GroupHealth{{Group: "hq"}, {Group: "hq/hn"}, {Group: "hq/gdx"},
			{Group: "hq/gd"}, {Group: "hq/gd/sz"}},
		Sites: []*treev1.SiteHealth{{Site: "hq-a", Group: "hq/gd"}, {Site: "hn-a", Group: "hq/gd"},
			{Site: "gd-a", Group: "hq/gd"}, {Site: "x", Group: "hq"}},
		Pending: []*treev1.PendingRef{{Site: "hn-a", Repository: "app", Tag: "v1"},
			{Site: "hq-a", Repository: "app", Tag: "v1"}},
		RemovedSites: []string{"hn-a"},
		Settled:      []*treev1.SettledRef{{Site: "hn-a", Repository: "app", Tag: "v1"}},
	}, 3+3+2)
	v := hq.View()
	if s := siteOf(v, "hn-a"); s.GetGroup() != "hq/hn" || s.GetState() != "synced" ||
		siteOf(v, "hq-a") != nil || len(v.Groups) != 3 {
		t.Errorf("a child spoke of others: %v", v)
	}
	for _, bad := range []*treev1.HealthUpdate{
		{Sites: []*treev1.SiteHealth{{Group: "hq/gd"}}},
		{Groups: []*treev1.GroupHealth{{Group: "hq/gd", State: "a\nb"}}},
		{Pending: []*treev1.PendingRef{nil}},
	} {
		if _, err := gd.Merge(bad); err == nil {
			t.Errorf("%v was accepted", bad)
		}
	}
}

// chain is a city that reports to headquarters through its province.
type chain struct {
	t             *testing.T
	seed          uint64
	city          *health.Fixture
	province      *health.Fixture
	provinceIn    *health.Fixture
	hq            *health.Fixture
	hqIn          *health.Fixture
	head          uint64
	wanted, shown map[string]uint64 // revisions that the site should have, and has, by ref
}

func newChain(t *testing.T, seed uint64) *chain {
	c := &chain{
		t: t, seed: seed, city: health.NewFixture("hq/gd/sz", "sz-a", "sz-a"),
		province: health.NewFixture("hq/gd", ""), hq: health.NewFixture("hq", ""),
		wanted: map[string]uint64{}, shown: map[string]uint64{},
	}
	c.provinceIn, c.hqIn = c.province.Source("hq/gd/sz"), c.hq.Source("hq/gd")
	c.city.SetItems(5)
	c.province.SetItems(3)
	return c
}

// pass sends the next part of the differences.
func (c *chain) pass(from, to *health.Fixture) {
	if u, _ := from.Diff(); u != nil {
		if _, err := to.Merge(proto.CloneOf(u)); err != nil {
			c.t.Fatal(err)
		}
	}
}

// check fails the test if a table reports a ref as delivered that the site does not have yet.
func (c *chain) check() {
	for where, table := range map[string]*health.Fixture{"the province": c.province, "headquarters": c.hq} {
		h, pending := siteOf(table.View(), "sz-a"), table.PendingOf("sz-a")
		for ref, revision := range c.wanted {
			listed := h.GetPendingFrom() == 0 || revision < h.GetPendingFrom()
			if h.GetRevision() >= revision && pending[ref] == nil && listed && c.shown[ref] < revision {
				c.t.Fatalf("seed %d: %s reports %s at %d as delivered, the site has %d", c.seed, where, ref,
					revision, c.shown[ref])
			}
		}
	}
}

// step changes refs, delivers some, reports, or passes a part of a report on.
func (c *chain) step(rng *rand.Rand) {
	switch rng.IntN(6) {
	case 0, 1: // refs change; updates have several parts
		for range 1 + rng.IntN(10) {
			c.head++
			c.wanted[fmt.Sprintf("app:v%d", rng.IntN(60))] = c.head
		}
	case 2:
		for ref := range c.wanted {
			if rng.IntN(3) == 0 {
				c.shown[ref] = c.wanted[ref]
			}
		}
	case 3:
		pending := map[string]*treev1.PendingRef{}
		for ref, revision := range c.wanted {
			if c.shown[ref] < revision {
				pending[ref] = &treev1.PendingRef{Revision: revision, Attempts: uint32(rng.IntN(3))}
			}
		}
		c.city.Report(&treev1.SiteHealth{Site: "sz-a", Group: "hq/gd/sz", State: "syncing", Revision: c.head},
			pending)
	case 4:
		c.pass(c.city, c.provinceIn)
	case 5:
		if rng.IntN(20) == 0 { // a new stream reads from the start
			c.provinceIn.Leave("gone")
			c.provinceIn = c.province.Source("hq/gd/sz")
			*c.city = c.city.Again()
		}
		c.pass(c.province, c.hqIn)
	}
}

// A table that receives differences, interrupted anywhere, converges to the table that sends them. At no moment
// does it report a pending ref as delivered.
func TestHealth_DifferencesConvergeAndNeverDeceive(t *testing.T) {
	for seed := range uint64(60) {
		c, rng := newChain(t, seed), rand.New(rand.NewPCG(seed, 1))
		bounded := seed%2 == 1
		if bounded {
			c.province.SetBudget(12, 9)
		}
		for range 400 {
			c.step(rng)
			c.check()
		}
		for range 200 {
			c.pass(c.city, c.provinceIn)
			c.pass(c.province, c.hqIn)
			c.check()
		}
		want, got := c.city.PendingOf("sz-a"), c.hq.PendingOf("sz-a")
		site := siteOf(c.hq.View(), "sz-a")
		if from := site.GetPendingFrom(); bounded && (from > 0 || len(want) > 12) {
			if len(got) > 12 || from == 0 || len(want) <= 9 {
				t.Fatalf("seed %d: headquarters lists %d of %d, complete up to %d", seed, len(got), len(want),
					from)
			}
			beyond := func(_ string, p *treev1.PendingRef) bool { return p.GetRevision() >= from }
			maps.DeleteFunc(want, beyond)
			maps.DeleteFunc(got, beyond)
		}
		if diff := cmp.Diff(want, got, protocmp.Transform()); diff != "" {
			t.Fatalf("seed %d: headquarters differs: %s", seed, diff)
		}
		if len(want) > 0 && site.GetPendingTotal() != uint64(len(want)) && site.GetPendingFrom() == 0 {
			t.Fatalf("seed %d: %v", seed, site)
		}
	}
}

func TestHealth_ManyRemovalsAreSentInFull(t *testing.T) {
	at := health.NewFixture("hq/gd", "gd-a", "gd-a")
	top := health.NewFixture("hq", "")
	in := top.Source("hq/gd")
	drain := func() {
		for more := true; more; {
			var u *treev1.HealthUpdate
			if u, more = at.Diff(); u != nil {
				if _, err := in.Merge(proto.CloneOf(u)); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
	report := func(round int) {
		pending := map[string]*treev1.PendingRef{}
		for i := range 1000 {
			pending[fmt.Sprintf("app:r%d-%d", round, i)] = &treev1.PendingRef{Revision: 1}
		}
		at.Report(&treev1.SiteHealth{Site: "gd-a", Group: "hq/gd", Revision: 1}, pending)
	}
	report(0)
	drain()
	for round := range 60 {
		report(round + 1)
	}
	drain()
	if diff := cmp.Diff(at.PendingOf("gd-a"), top.PendingOf("gd-a"), protocmp.Transform()); diff != "" {
		t.Error(diff)
	}
}

// checkLost checks the view of headquarters: the lost sites and groups have a state, and their last values
// are kept.
func checkLost(t *testing.T, hq *health.Fixture, ref catalog.Ref, state string) {
	t.Helper()
	v := hq.View(ref)
	if len(v.Groups) != 2 || len(v.Sites) != 3 {
		t.Fatalf("%d groups and %d sites: %v", len(v.Groups), len(v.Sites), v)
	}
	for _, h := range v.Sites {
		want := state
		if h.Site == "gd-b" {
			want = "synced"
		}
		if h.State != want || h.Revision != 5 || h.Version != "v1" || h.LastContact == nil {
			t.Errorf("want %s: %v", want, h)
		}
	}
	for _, g := range v.Groups {
		if lost := g.Group == "hq/gd/sz"; g.Lost != lost || g.LastContact == nil ||
			lost && (g.State != state || g.Position.GetRevision() != 5) {
			t.Errorf("group: %v", g)
		}
	}
	if v.Pending("sz-a", ref) == nil {
		t.Error("the pending ref is no longer listed")
	}
}

// TestTable_FirstReportUnreachable: the first report on a site may be that it has sent nothing. A complete
// report without the site removes it.
func TestTable_FirstReportUnreachable(t *testing.T) {
	hq := health.NewFixture("hq", "", "hq-a")
	if _, err := hq.Source("hq/hn").Merge(&treev1.HealthUpdate{
		Full: true, Groups: []*treev1.GroupHealth{{
			Group: "hq/hn/cs", State: "unreachable", Reason: "not heard of"}},
		Sites: []*treev1.SiteHealth{{Site: "cs-a", Group: "hq/hn/cs", State: "unreachable",
			Reason: "not heard of"}},
	}); err != nil {
		t.Fatal(err)
	}
	if h := siteOf(hq.View(), "cs-a"); h.GetState() != "unreachable" {
		t.Errorf("after the report: %v", h)
	}
	if _, err := hq.Source("hq/hn").Merge(&treev1.HealthUpdate{Full: true}); err != nil {
		t.Fatal(err)
	}
	if h := siteOf(hq.View(), "cs-a"); h != nil {
		t.Errorf("after the complete report: %v", h)
	}
}

// TestTable_NewRootBelow: a child's new root reports only the sites and groups that have reached it. Of the
// others the last values are kept, even when the new root then reports that it has no heartbeat of them.
func TestTable_NewRootBelow(t *testing.T) {
	hq := health.NewFixture("hq", "", "hq-a")
	hq.SetCatalog(map[string][]string{"hq/gd": {"gd-a", "gd-b"}, "hq/gd/sz": {"sz-a"}})
	at := &catalogv1.Position{Epoch: "e", Revision: 5}
	site := func(name, group string) *treev1.SiteHealth {
		return &treev1.SiteHealth{Site: name, Group: group, State: "synced", Revision: 5, Version: "v1",
			RegistryType: "harbor"}
	}
	old := hq.Source("hq/gd")
	if _, err := old.Merge(&treev1.HealthUpdate{
		Full: true,
		Groups: []*treev1.GroupHealth{{Group: "hq/gd", Root: "gd-a", Position: at, State: "synced"},
			{Group: "hq/gd/sz", Root: "sz-a", Position: at, State: "synced"},
			{Group: "hq/gd/gone", Root: "x", Position: at, State: "synced"}},
		Sites: []*treev1.SiteHealth{site("gd-a", "hq/gd"), site("gd-b", "hq/gd"), site("sz-a", "hq/gd/sz"),
			site("x", "hq/gd/gone")},
		Pending: []*treev1.PendingRef{{Site: "sz-a", Repository: "app/web", Tag: "1", State: "failed",
			Revision: 4}},
	}); err != nil {
		t.Fatal(err)
	}
	old.Leave("no contact")
	ref := catalog.Ref{Repository: "app/web", Tag: "1"}
	merge := func(u *treev1.HealthUpdate, s *health.Fixture, state string) {
		t.Helper()
		if ignored, err := s.Merge(u); err != nil || ignored > 0 {
			t.Fatal(ignored, err)
		}
		checkLost(t, hq, ref, state)
	}
	fresh := hq.Source("hq/gd")
	merge(&treev1.HealthUpdate{Full: true, Groups: []*treev1.GroupHealth{
		{Group: "hq/gd", Root: "gd-b", Position: at, State: "unknown", Reason: "gd-a: not heard of yet"}},
		Sites: []*treev1.SiteHealth{site("gd-b", "hq/gd")}}, fresh, "unknown")
	unheard := &treev1.HealthUpdate{
		Groups: []*treev1.GroupHealth{{Group: "hq/gd/sz", State: "unreachable", Reason: "not heard of"}},
		Sites: []*treev1.SiteHealth{{Site: "gd-a", Group: "hq/gd", State: "unreachable",
			Reason: "not heard of"}, {Site: "sz-a", Group: "hq/gd/sz", State: "unreachable",
			Reason: "not heard of"}},
	}
	merge(unheard, fresh, "unreachable")
	again := hq.Source("hq/gd") // both changes in one update
	whole := proto.CloneOf(unheard)
	whole.Full = true
	whole.Groups = append(whole.Groups, &treev1.GroupHealth{
		Group: "hq/gd", Root: "gd-b", Position: at, State: "unreachable"})
	whole.Sites = append(whole.Sites, site("gd-b", "hq/gd"))
	fresh.Leave("gone")
	merge(whole, again, "unreachable")

	// The next root disappears before it could report them: they stay unreachable.
	brief := hq.Source("hq/gd")
	merge(&treev1.HealthUpdate{Full: true, Groups: []*treev1.GroupHealth{
		{Group: "hq/gd", Root: "gd-b", Position: at, State: "unknown"}},
		Sites: []*treev1.SiteHealth{site("gd-b", "hq/gd")}}, brief, "unknown")
	brief.Leave("gone")
	for _, h := range hq.View(ref).Sites {
		if h.State != "unreachable" || h.Revision != 5 || h.LastContact == nil {
			t.Errorf("after its province is gone: %v", h)
		}
	}
	if _, err := again.Merge(whole); err != nil {
		t.Fatal(err)
	}

	// It is back with nothing pending, and no removal is sent for a ref that the new root never had.
	if _, err := again.Merge(&treev1.HealthUpdate{Sites: []*treev1.SiteHealth{
		site("sz-a", "hq/gd/sz")}}); err != nil {
		t.Fatal(err)
	}
	if v := hq.View(ref); v.Pending("sz-a", ref) != nil {
		t.Error("a delivered ref is still pending")
	}
}

func siteOf(v health.View, name string) *treev1.SiteHealth {
	for _, s := range v.Sites {
		if s.Site == name {
			return s
		}
	}
	return nil
}
