package settings

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

const (
	canaryWave = `{name: canary, selector: {matchLabels: {ring: first}}, soak: 1h, onFailure: rollback, onOffline: wait,
  maxFailures: 0, gates: {after: [{check: {url: 'http://monitor.example/ok'}}]}}, `
	restWave = `{name: rest, groups: ['**'], gates: {before: [{approval: {}}]}, window: {allow: ['0 1 * * * / 4h']}}`
)

var (
	payPolicy = doc("Policy", "pay", "{repositories: ['pay/**'], delivery: staged, approval: required}")
	shutLink  = doc("Budget", "fill", "{groups: [hq/a], link: [{rate: 0}]}")
	wavePlan  = doc("Plan", "p", "{waves: ["+canaryWave+restWave+"]}")
	protected = payPolicy + shutLink + wavePlan +
		doc("Policy", "lab", "{repositories: ['lab/**'], delivery: staged, rolledBack: refuse, require: [signed, scanned], maxFreeze: 36h}") +
		doc("Budget", "slow", "{selector: {matchLabels: {link: slow}}, link: [{rate: 1Mbps}]}") +
		doc("Group", "a", "{groups: ['hq/a'], labels: {ring: first}}") +
		doc("Group", "b", "{groups: [hq/b], subscribe: {keep: 0}}") +
		doc("Group", "all", "{groups: ['hq/*'], labels: {link: 'slow'}, subscribe: {keep: 2, exclude: ['big/**']}}") +
		doc("Access", "access", `{people: [{names: [ann, root]}], grants: [{groups: [hq/b], repositories: ['shop/**']}],
  bindings: [{role: admin, users: [ann]}, {role: publisher, users: [ci], repositories: ['ci/**']}]}`)
)

// Each case replaces a text in the settings, and expects exactly one warning, or none.
func TestRemovedProtections(t *testing.T) {
	var groups []*catalogv1.Group
	for _, path := range []string{"hq", "hq/a", "hq/b", "hq/c"} {
		groups = append(groups, &catalogv1.Group{Path: path, Own: &catalogv1.GroupValues{}})
	}
	cascade := func(p string) string { return doc("Policy", "new", "{repositories: ['"+p+"'], delivery: cascade}") }
	for _, tt := range []struct{ old, next, want string }{
		{payPolicy, "", "pay/** no longer needs an approval; the next push goes live"},
		{", approval: required", "", "pay/** no longer needs an approval; the next promotion"},
		{"pay/**", "pay/api", "pay/** (except pay/api) no longer needs"},
		{payPolicy, cascade("pay/test") + payPolicy, "pay/test no longer needs an approval"},
		{payPolicy, cascade("p*/test") + payPolicy, "the part of pay/** that matches p*/test no longer"},
		{payPolicy, payPolicy + cascade("p*/test"), ""},
		{"'pay'", "'renamed'", ""},
		{"pay/**", "{pay,bank}/**", ""},
		{"staged, rolledBack", "cascade, rolledBack", "lab/** no longer waits for a promotion"},
		{"rolledBack: refuse,", "", "lab/** no longer refuses"},
		{"signed, scanned", "scanned", "lab/** no longer requires the verifier signed"},
		{"signed, scanned", "scanned, signed, licensed", ""},
		{"36h", "1h", "lab/** no longer waits for a freeze that lasts more than 1h"},
		{", maxFreeze: 36h", "", "lab/** no longer passes a freeze after 36h"},

		{shutLink, "", "hq/a: budget fill no longer shuts the link;"},
		{"link: 'slow'", "link: fast", "hq/b, hq/c: budget slow no longer limits the link;"},
		{"rate: 1Mbps", "days: Mon, rate: 1Mbps", "hq/b, hq/c: budget slow no longer limits the link at some times"},
		{"1Mbps}]", "1Mbps}], urgentExceeds: true", "hq/b, hq/c: budget slow no longer limits urgent"},
		{"1Mbps", "2Mbps", ""},

		{wavePlan, "", "plan p no longer exists"},
		{canaryWave, "", "plan p no longer has the wave canary"},
		{"name: canary", "name: pilot", ""},
		{"soak: 1h", "soak: 2h", ""},
		{"soak: 1h", "soak: 1m", "plan p: wave canary no longer soaks for 1h"},
		{"onFailure: rollback,", "", "plan p: wave canary no longer rolls back"},
		{"onOffline: wait", "onOffline: skip", "plan p: wave canary no longer stops for a group"},
		{"maxFailures: 0", "maxFailures: 10%", "plan p: wave canary no longer limits the failed groups"},
		{"/ok", "/other", "plan p: wave canary no longer makes the check"},
		{"gates: {before: [{approval: {}}]},", "", "plan p: wave rest no longer needs an approval"},
		{", window: {allow: ['0 1 * * * / 4h']}", "", "plan p: wave rest no longer waits for a window"},
		{"['hq/a']", "['hq/*']", "hq/b, hq/c: a release with plan p no longer waits for the wave canary"},
		{"labels: {ring: first}", "labels: {ring: last}", "plan p: wave canary no longer has a group"},

		{", subscribe: {keep: 0}", "", "hq/b: subscribe.keep is no longer 0 but 2"},
		{"keep: 2", "keep: 3", ""},
		{"big/**", "big/a", "hq/a, hq/b, hq/c: subscribe.exclude no longer keeps out big/**"},
		{"{keep: 0}", "{keep: 0}, drift: {changed: accept}", "hq/b: a tag that is changed in the registry is no longer repaired"},

		{"{people", "{allowSelfApproval: true, people", "an approval no longer needs a second person"},
		{"people: [{names: [ann, root]}],", "", "ann and root no longer count as one person"},
		{"users: [ann]", "users: ['*']", "the role admin is no longer limited to named people"},
		{"users: [ann]", "users: [ann, bob]", ""},
		{", repositories: ['ci/**']", "", "the role publisher of ci is no longer limited to some repositories"},
		{"bindings:", "} #", "roles no longer apply"},
		{"[hq/b], repositories", "[hq/c], repositories", "hq/b: grants no longer limit"},
		{"'shop/**'", "'shop/**', 'pay/**'", "hq/b: grants no longer keep out pay/**"},
	} {
		if strings.Count(protected, tt.old) != 1 {
			t.Fatalf("%q is not in the settings exactly once", tt.old)
		}
		got := RemovedProtections(read(t, protected), read(t, strings.Replace(protected, tt.old, tt.next, 1)), groups)
		if len(got) != min(len(tt.want), 1) || !strings.HasPrefix(strings.Join(got, ""), tt.want) {
			t.Errorf("%q to %q:\n got %q\nwant %q", tt.old, tt.next, got, tt.want)
		}
	}
	if got := RemovedProtections(Settings{}, read(t, protected), groups); len(got) > 0 {
		t.Errorf("the first settings remove %q", got)
	}
}

// "onOffline: skip" looks like the default, but lets a release pass a canary that is offline.
func TestRemovedProtections_ExplicitSkip(t *testing.T) {
	byDefault := read(t, strings.Replace(wavePlan, "onOffline: wait,", "", 1))
	explicit := read(t, strings.Replace(wavePlan, "onOffline: wait", "onOffline: skip", 1))
	if got := RemovedProtections(byDefault, explicit, nil); len(got) != 1 || !strings.Contains(got[0], "canary no longer waits") {
		t.Errorf("got %q", got)
	}
	if got := RemovedProtections(explicit, byDefault, nil); len(got) > 0 {
		t.Errorf("back to the default: %q", got)
	}
}

// For random lists of policies, there is a warning whenever a repository is no longer staged.
func TestRemovedProtections_MissesNoRepository(t *testing.T) {
	patterns := []string{"**", "a/**", "a/*", "a/x", "*/x", "b/**", "{a,b}/y", "a/x/**", "a*"}
	repositories := []string{"a", "aa", "b", "c", "a/x", "a/y", "a/z", "b/x", "b/y", "b/z", "c/x", "a/x/z", "a/z/z"}
	staged := func(s Settings, repository string) bool {
		i := slices.IndexFunc(s.Policies, func(p *catalogv1.Policy) bool { return catalog.MatchPatterns(p.Repositories, nil, repository) })
		return i >= 0 && s.Policies[i].Delivery == catalog.DeliveryStaged
	}
	for seed := range uint64(500) {
		r := rand.New(rand.NewPCG(seed, 0))
		draw := func() (s Settings) {
			for i := range 1 + r.IntN(4) {
				s.Policies = append(s.Policies, &catalogv1.Policy{Name: fmt.Sprint("p", i),
					Repositories: []string{patterns[r.IntN(len(patterns))]}, Delivery: []string{"staged", "cascade"}[r.IntN(2)]})
			}
			return s
		}
		before, after := draw(), draw()
		lost := slices.ContainsFunc(repositories, func(name string) bool { return staged(before, name) && !staged(after, name) })
		if lost && len(RemovedProtections(before, after, nil)) == 0 {
			t.Errorf("seed %d: no warning from %v to %v", seed, before.Policies, after.Policies)
		}
		if got := RemovedProtections(before, read(t, written(before)), nil); len(got) > 0 {
			t.Errorf("seed %d: equal policies remove %q", seed, got)
		}
	}
}

// With too many patterns to compare, the obvious losses are still found, and a warning says that there may be others.
func TestRemovedProtections_ManyPatterns(t *testing.T) {
	p := &catalogv1.Policy{Name: "p", Delivery: catalog.DeliveryStaged}
	for i := range 500 {
		p.Repositories = append(p.Repositories, fmt.Sprint("*/", i))
	}
	got := RemovedProtections(Settings{Policies: []*catalogv1.Policy{p}}, Settings{}, nil)
	if len(got) != 501 || !strings.HasPrefix(got[499], "*/499 no longer") || !strings.Contains(got[500], "too many patterns") {
		t.Errorf("%d warnings: %q", len(got), got)
	}
}

// A pattern that matches everything is the same as no limit.
func TestRemovedProtections_SubscribeToEverything(t *testing.T) {
	groups := []*catalogv1.Group{{Path: "hq/a", Own: &catalogv1.GroupValues{}}}
	subscribed := func(to string) Settings { return read(t, doc("Group", "g", "{groups: [hq/a], subscribe: "+to+"}")) }
	some := subscribed("{repositories: ['shop/**'], tags: {include: ['v*']}}")
	all := subscribed("{repositories: ['**'], tags: {include: ['*']}}")
	want := RemovedProtections(some, Settings{}, groups)
	if got := RemovedProtections(some, all, groups); len(got) != 2 || !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
	if got := RemovedProtections(all, Settings{}, groups); len(got) > 0 {
		t.Errorf("there was no limit, but: %q", got)
	}
}
