package view

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
)

var statusNow = time.Date(2026, 11, 24, 8, 0, 0, 0, time.UTC)

func groupOfOne(path string, m Member) Group {
	return Group{Group: path, Parent: parentPath(path), State: m.State, Members: []Member{m}}
}

// TestStatus_LargeTree has 331 groups, of which 30 are away and 270 wait for a decision.
func TestStatus_LargeTree(t *testing.T) {
	tree := Tree{Groups: []Group{groupOfOne("hq", Member{Site: "hq-a", State: "conflict"})}}
	for p := range 30 {
		province := fmt.Sprint("hq/p", p)
		tree.Groups = append(tree.Groups, groupOfOne(province, Member{Site: province[3:], State: "syncing", BytesLeft: 1 << 20}))
		for c := range 10 {
			m := Member{Site: fmt.Sprint("p", p, "c", c), State: "degraded", Cause: cause.DeletionWaits, ExactCause: cause.SubscriptionWaits}
			if c == 9 {
				m = Member{Site: m.Site, State: "unreachable", Reason: fmt.Sprintf("no report for %dm", p+5)}
			}
			tree.Groups = append(tree.Groups, groupOfOne(fmt.Sprint(province, "/c", c), m))
		}
	}
	refs := []RolloutRef{{Ref: "prod/web:live", Source: "prod/web:1.4"}}
	d := StatusOf(tree, Rollouts{Rollouts: []RolloutSummary{
		{ID: "aaa", Phase: "awaiting-approval", Refs: refs, Wave: "cities", WaveNumber: 2, WaveCount: 2},
		{ID: "bbb", Phase: "running", Refs: []RolloutRef{{Ref: "api:2", Source: "api:2"}}, Wave: "all", WaveNumber: 1, WaveCount: 1},
		{ID: "ccc", Phase: "succeeded", Ended: new(time.Time)},
	}}, Conflicts{Conflicts: []Conflict{{Ref: "app:1"}, {Ref: "app:1"}}}, Deletions{Deletions: []Deletion{{Ref: "app:2", State: "noted"}}})
	const want = `hq: 30 of 331 sites healthy.

Waiting for a person
  prod/web:live (1.4): awaiting-approval, wave 2/2 cities
    $ fanoutctl rollout approve aaa
    see docs/reference/causes.md#rollout-approval
  app:1: two pushes to the same tag conflict
    $ fanoutctl conflicts
    see docs/reference/causes.md#conflict
  hq/p0/c0, hq/p0/c1, hq/p0/c2 and 267 more: the changed subscription waits for
    approval, which apply --allow-removals gives to Group documents
    $ fanoutctl deletions list --group hq/p0/c0
    see docs/reference/causes.md#subscription-waits

Unhealthy
  p0c9, p1c9, p2c9 and 27 more: unreachable (p0c9: no report for 5m)
    $ fanoutctl tree --unhealthy
    see docs/reference/causes.md#unreachable

Rollouts
  api:2: running, wave 1/1 all
    $ fanoutctl rollout watch bbb

Backlog
  30 sites: 30 MiB left
    $ fanoutctl links
`
	if diff := cmp.Diff(want, Fit(d.Text(Style{}), 80)); diff != "" || d.Well() {
		t.Error(diff)
	}
}

// TestStatus_EachProblemCounts: each thing that the web page lists makes one item, whose command a regional operator may run.
func TestStatus_EachProblemCounts(t *testing.T) {
	status := func(change func(*Tree, *Member)) Status {
		tree := Tree{AsOf: &statusNow, Groups: []Group{groupOfOne("hq/gd", Member{Site: "gd-a", State: "synced"})}}
		change(&tree, &tree.Groups[0].Members[0])
		return StatusOf(tree, Rollouts{}, Conflicts{}, Deletions{})
	}
	soon := new(statusNow.Add(time.Hour))
	if d := status(func(_ *Tree, m *Member) { m.CertificateExpires, m.CertificateRenews = soon, true }); !d.Well() || d.WholeFabric {
		t.Errorf("%+v", d)
	}
	for want, change := range map[string]func(*Tree, *Member){
		"faults\n    $ fanoutctl tree hq/gd": func(_ *Tree, m *Member) { m.Faults = "x" },
		"ca issue":                           func(_ *Tree, m *Member) { m.CertificateExpires = soon },
		"has expired":                        func(_ *Tree, m *Member) { m.CertificateExpires = &statusNow },
		"everybody can push":                 func(_ *Tree, m *Member) { m.RegistryOpen = true },
		"publish --existing":                 func(_ *Tree, m *Member) { m.ExistingImages = 1 },
		"1 B free":                           func(_ *Tree, m *Member) { m.Disk = &Disk{Free: 1} },
		"tree hq/gd --unhealthy":             func(_ *Tree, m *Member) { m.State, m.Cause = "degraded", cause.DeletionWaits },
		"apply -f FILE":                      func(t *Tree, _ *Member) { t.AccessOpenSince = &statusNow },
		"not attached":                       func(t *Tree, _ *Member) { t.CutOff = &CutOff{Group: "hq/gd"} },
		"hq/gd: degraded":                    func(t *Tree, _ *Member) { t.Groups[0].State = "degraded" },
	} {
		if d := status(change); len(d.Decisions)+len(d.Unhealthy) != 1 || !strings.Contains(d.Text(Style{}), want) {
			t.Errorf("want one item with %q:\n%s", want, d.Text(Style{}))
		}
	}
}

func TestZone(t *testing.T) {
	defer func(was *time.Location) { Zone = was }(Zone)
	Zone = time.FixedZone("", 8*3600)
	tree := Tree{AsOf: &statusNow}
	var doc strings.Builder
	err := JSON(&doc, tree, false)
	if text := tree.Text(Style{}); err != nil || !strings.Contains(text, "2026-11-24 16:00:00+08:00") || !strings.Contains(doc.String(), "T08:00:00Z") {
		t.Errorf("%v\n%s\n%s", err, text, &doc)
	}
}

func TestTree_DisplayName(t *testing.T) {
	g := groupOfOne("hq/shenzhen", Member{Site: "sz-a", State: "synced"})
	g.DisplayName = "深圳"
	text := Tree{Groups: []Group{g}}.Text(Style{Width: 80})
	for _, want := range []string{"GROUP / SITE      STATE", "hq/shenzhen 深圳  synced", "  sz-a            synced"} {
		if !strings.Contains(text, want) {
			t.Errorf("no %q in\n%s", want, text)
		}
	}
}

func TestStatus_LeftBehind(t *testing.T) {
	tree := Tree{Groups: []Group{
		groupOfOne("hq", Member{State: "synced"}),
		groupOfOne("hq/frozen", Member{State: "synced"}),
		groupOfOne("hq/shadow", Member{State: "synced", Mode: "shadow"}),
		groupOfOne("hq/taken", Member{State: "synced", Mode: "shadow", TakenOver: "to-gd"}), // an older agent
	}}
	d := StatusOf(tree, Rollouts{Rollouts: []RolloutSummary{{
		ID: "aaa", Phase: "rolled-back", Ended: &statusNow, Refs: []RolloutRef{{Ref: "prod/web:live"}},
		LeftBehind: []string{"hq/forgotten", "hq/frozen", "hq/shadow", "hq/taken"},
	}}}, Conflicts{}, Deletions{})
	want := []statusItem{{
		About: []string{"hq/frozen", "hq/taken"}, Summary: "may still serve prod/web:live, which was rolled back; bring these groups back, or end their freeze",
		Command: "fanoutctl rollout show aaa", manual: "docs/reference/causes.md#rollback-incomplete",
	}}
	if diff := cmp.Diff(want, d.Decisions, cmp.AllowUnexported(statusItem{})); diff != "" {
		t.Error(diff)
	}
}

// TestStatus_ProvinceDown has 331 groups. Only the province is to blame for the silence of its cities.
func TestStatus_ProvinceDown(t *testing.T) {
	tree := Tree{AsOf: &statusNow}
	add := func(path string, members int) {
		g := Group{Group: path, Parent: parentPath(path), State: "synced", LastContact: &statusNow}
		if strings.HasPrefix(path, "hq/p0") {
			g.State, g.Reason = "unreachable", "no contact"
		}
		for i := range members {
			g.Members = append(g.Members, Member{Site: fmt.Sprint(strings.ReplaceAll(path, "/", "-"), "-", i), State: g.State})
		}
		tree.Groups = append(tree.Groups, g)
	}
	add("hq", 3)
	for p := range 30 {
		add(fmt.Sprint("hq/p", p), 3)
		for c := range 10 {
			add(fmt.Sprint("hq/p", p, "/c", c), 1)
		}
	}
	const want = `hq: 380 of 393 sites healthy.

Unhealthy
  hq/p0: unreachable: no contact; this also affects hq/p0/c0, hq/p0/c1, hq/p0/c2 and 7 more
    $ fanoutctl describe hq/p0
    see docs/reference/causes.md#unreachable
`
	if diff := cmp.Diff(want, StatusOf(tree, Rollouts{}, Conflicts{}, Deletions{}).Text(Style{})); diff != "" {
		t.Error(diff)
	}
	about := StatusOf(tree, Rollouts{}, Conflicts{}, Deletions{}).Unhealthy[0].About
	if len(about) != 13 || about[0] != "hq-p0-0" || about[12] != "hq-p0-c9-0" {
		t.Errorf("JSON must name each silent site: %v", about)
	}
	hasIDs := func(want ...string) {
		t.Helper()
		var got []string
		for _, p := range tree.Problems() {
			got = append(got, p.ID)
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Error(diff)
		}
	}
	// A city with a cause of its own keeps its problem.
	tree.Groups[3].Members[0].ExactCause = "certificate-revoked"
	hasIDs("unreachable:hq/p0", "certificate-revoked:hq/p0/c1:hq-p0-c1-0")

	// All sites report the same key.
	for i := range tree.Groups {
		g := &tree.Groups[i]
		g.State = "synced"
		g.Members = []Member{{State: "synced", Expiries: Expiries{SigningKey: Expiry{NotAfter: statusNow.AddDate(0, 1, 0)}}}}
	}
	hasIDs("signing-key-expires:hq")
	if d := StatusOf(tree, Rollouts{}, Conflicts{}, Deletions{}); !d.Well() || len(d.Advice) != 1 {
		t.Errorf("advice counts as a failure:\n%s", d.Text(Style{}))
	}
}

// TestStatus_NewLeader: sites that have not reported to a new leader yet are not blamed, and not all is well either.
func TestStatus_NewLeader(t *testing.T) {
	awaited := func(site string) Member { return Member{Site: site, State: "unknown", Reason: "no report yet"} }
	starting := Member{Site: "hq-c", State: "unknown", Cause: "not-heard-of", Reason: "it has just started"}
	tree := Tree{AsOf: &statusNow, Groups: []Group{
		{Group: "hq", State: "unknown", Answers: true, Members: []Member{{Site: "hq-a", State: "synced"}, awaited("hq-b")}},
		{Group: "hq/gd", State: "unknown", Members: []Member{awaited("gd-a")}},
		{Group: "hq/gd/sz", State: "unknown", Members: []Member{awaited("sz-a")}},
	}}
	const want = `hq: 1 of 4 sites healthy.

Unhealthy
  hq: unknown: no report yet; this also affects hq/gd, hq/gd/sz
    $ fanoutctl tree hq
    see docs/reference/causes.md#not-heard-of
`
	d := StatusOf(tree, Rollouts{}, Conflicts{}, Deletions{})
	if diff := cmp.Diff(want, d.Text(Style{})); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff([]string{"hq-b", "gd-a", "sz-a"}, d.Unhealthy[0].About); diff != "" {
		t.Errorf("JSON must name each silent site: %s", diff)
	}
	tree.Groups[0].Members[1] = starting
	if got := tree.Problems(); len(got) != 2 || got[0].ID != "not-heard-of:hq:hq-c" {
		t.Errorf("a site that reports that it starts must keep its own problem: %+v", got)
	}
}

func TestTree_CityHasTheFixOfItsProvince(t *testing.T) {
	var r adminv1.TreeResponse
	for _, path := range []string{"hq/gd", "hq/gd/sz", "hq/hn"} {
		m := &adminv1.TreeMember{State: "unreachable", Trouble: &treev1.Trouble{Mend: "start " + path}}
		r.Groups = append(r.Groups, &adminv1.TreeGroup{Group: path, Parent: parentPath(path), Members: []*adminv1.TreeMember{m}})
	}
	for i, want := range []string{"start hq/gd", "start hq/gd", "start hq/hn"} {
		if g := TreeOf(&r).Groups[i]; g.Members[0].Mend != want {
			t.Errorf("%s has the fix %q, want %q", g.Group, g.Members[0].Mend, want)
		}
	}
}

// One member has missed the renewal of the signing key. The other one's later end must not hide that.
func TestProblems_EarliestEndInAGroup(t *testing.T) {
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	member := func(site string, left time.Duration) Member {
		return Member{Site: site, State: "synced", Expiries: Expiries{SigningKey: Expiry{NotAfter: now.Add(left)}}}
	}
	members := []Member{member("hq-a", 30*24*time.Hour), member("hq-b", -time.Hour)}
	got := Tree{AsOf: &now, Groups: []Group{{Group: "hq", State: "synced", Members: members}}}.Problems()
	if len(got) != 1 || got[0].Severity != SeverityError || got[0].ID != "signing-key-expires:hq" {
		t.Errorf("the problems are %+v", got)
	}
}

// A site that matches an outdated catalog is not healthy. A site beside a failed one is.
func TestStatus_ProblemOfAWholeGroup(t *testing.T) {
	for other, want := range map[string]int{"synced": 1, "unreachable": 2} {
		tree := Tree{Groups: []Group{
			groupOfOne("hq", Member{Site: "hq-a", State: "synced"}),
			{Group: "hq/gd", Parent: "hq", State: "degraded", Members: []Member{{Site: "gd-a", State: "synced"}, {Site: "gd-b", State: other}}},
		}}
		if d := StatusOf(tree, Rollouts{}, Conflicts{}, Deletions{}); d.HealthySites != want || d.Well() {
			t.Errorf("gd-b is %s; want %d healthy sites and a problem:\n%s", other, want, d.Text(Style{}))
		}
	}
}

// What a silent site had left in its last report is not on its way.
func TestStatus_SilentSiteDoesNotFetch(t *testing.T) {
	tree := Tree{Groups: []Group{
		groupOfOne("hq", Member{Site: "hq-a", State: "syncing", BytesLeft: 1}),
		groupOfOne("hq/gd", Member{Site: "gd-a", State: "unreachable", Stale: true, BytesLeft: 2}),
	}}
	if d := StatusOf(tree, Rollouts{}, Conflicts{}, Deletions{}); d.SitesFetching != 1 || d.BytesLeft != 1 {
		t.Errorf("%d sites fetch %d bytes", d.SitesFetching, d.BytesLeft)
	}
}
