package catalog_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestRollouts_KeepsLastHundred: the oldest ended rollouts are finalized and removed, but their
// releases stay.
func TestRollouts_KeepsLastHundred(t *testing.T) {
	s := newStage()
	s.run(t, "hq found e1")
	s.run(t, "hq publish app:v1 A")
	for i := range 105 {
		id := fmt.Sprintf("r%03d", i)
		for _, line := range []string{"hq start %s app%d:v1=B one(hq/a,hq/b;max=1)",
			"hq observe %s hq/a=staged", "hq steer %s abort"} {
			if strings.Contains(line, "start") {
				line = fmt.Sprintf(line, id, i)
			} else {
				line = fmt.Sprintf(line, id)
			}
			if out := s.run(t, line); strings.HasPrefix(out, "refused") {
				t.Fatal(line, out)
			}
		}
	}
	s.run(t, "hq restart")
	snap := s.machine("hq").Snapshot()
	all := snap.Rollouts()
	if len(all) != 100 || all[0].Id != "r005" || all[99].Id != "r104" {
		t.Fatalf("%d from %s to %s", len(all), all[0].Id, all[len(all)-1].Id)
	}
	rec, _ := snap.Get(splitRef("app0:v1"))
	if got := catalog.Project(rec, "hq/a"); got.Deleted || got.Target.Digest != digest("B") {
		t.Errorf("of a forgotten rollout hq/a shows %v", got)
	}
	if out := s.run(t, "hq steer r000 rollback"); !strings.Contains(out, "no rollout") {
		t.Error(out)
	}
	if out := s.run(t, "hq publish app0:v1 C"); strings.HasPrefix(out, "refused") {
		t.Error(out)
	}
}

// TestRollouts_HotfixForgotten: a rollout may run for so long that the hotfix of one of its refs is not stored any more. It
// still gives each group all refs.
func TestRollouts_HotfixForgotten(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct{ name, then, want string }{
		{"in use", "hq observe fix hq/a=delivered", "hq/a C, hq/b B"},
		{"rolled back", "hq steer fix rollback\nhq observe fix hq/a=delivered", "hq/a B, hq/b B"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			s := newStage()
			run := func(lines string) {
				t.Helper()
				for line := range strings.Lines(lines) {
					if out := s.run(t, line); strings.HasPrefix(out, "refused") {
						t.Fatal(line, out)
					}
				}
			}
			run("hq found e1\nhq level 4\nhq publish api:v A\nhq publish web:v A\n" +
				"hq start r1 api:v=B web:v=B one(hq/a) two(hq/b) all\nhq observe r1 hq/a=staged hq/b=staged\n" +
				"hq start fix api:v=C hotfix(hq/a) supersede others=finish\nhq observe fix hq/a=staged\n" + tc.then)
			for i := range 205 {
				run(fmt.Sprintf("hq start x%d app%[1]d:v=D one(hq/a)\nhq steer x%[1]d abort", i))
			}
			snap := s.machine("hq").Snapshot()
			if snap.Rollout("fix") != nil {
				t.Fatal("the hotfix is stored")
			}
			if snap.Rollout("r1").Phase == catalog.RolloutPaused {
				run("hq steer r1 resume")
			}
			run("hq observe r1 hq/a=delivered hq/b=staged\nhq observe r1 hq/b=staged")
			snap = s.machine("hq").Snapshot()
			if api, web := s.views(snap, strings.Fields("api:v hq/a hq/b")), s.views(snap, strings.Fields("web:v hq/a hq/b")); api != tc.want+"\n" ||
				web != "hq/a B, hq/b B\n" {
				t.Errorf("api: %sweb: %s", api, web)
			}
		})
	}
}

// TestSetPolicies_Compare: of two changes based on the same policies the second one is refused and has no
// effect.
func TestSetPolicies_Compare(t *testing.T) {
	s := newStage()
	s.run(t, "hq found e1")
	s.run(t, "hq policy a:staged:a b:staged:b")
	m := s.machine("hq")
	held := m.Snapshot().Policies()
	set := func(list, expect []*catalogv1.Policy) error {
		return m.Apply(&catalogv1.Command{Changes: []*catalogv1.Change{{Kind: &catalogv1.Change_SetPolicies{
			SetPolicies: &catalogv1.SetPolicies{Policies: list, Compare: true, Expect: expect},
		}}}})[0].Err
	}
	if err := set(held[:1], held); err != nil {
		t.Fatal(err)
	}
	if err := set(held[1:], held); !errors.Is(err, catalog.ErrConflict) {
		t.Errorf("%v", err)
	}
	if got := m.Snapshot().Policies(); len(got) != 1 || got[0].Name != "a" {
		t.Errorf("%v", got)
	}
	if err := set(nil, held[:1]); err != nil || len(m.Snapshot().Policies()) != 0 {
		t.Errorf("%v: %v", err, m.Snapshot().Policies())
	}
	if err := set(held, nil); err != nil || len(m.Snapshot().Policies()) != 2 {
		t.Errorf("%v: %v", err, m.Snapshot().Policies())
	}
}

// TestReleases_Bounded: the number of releases of a record is limited. A promotion to all groups makes space,
// and a push always fits.
func TestReleases_Bounded(t *testing.T) {
	s := newStage()
	s.run(t, "hq found e1")
	s.run(t, "hq policy p:staged:app")
	must := func(format string, args ...any) {
		t.Helper()
		if out := s.run(t, fmt.Sprintf(format, args...)); strings.HasPrefix(out, "refused") {
			t.Fatal(format, args, out)
		}
	}
	promote := func(i int) string {
		out := s.run(t, fmt.Sprintf("hq start r%d app:v1=T%d one(hq/%d)", i, i, i))
		if !strings.HasPrefix(out, "refused") {
			must("hq observe r%d hq/%d=staged", i, i)
			must("hq observe r%d hq/%d=delivered", i, i)
		}
		return out
	}
	must("hq publish app:v1 A")
	n := 0
	for ; n < 40; n++ {
		if out := promote(n); strings.HasPrefix(out, "refused") {
			if !strings.Contains(out, "promote one of them to all groups first") {
				t.Fatal(out)
			}
			break
		}
	}
	if n != 12 {
		t.Errorf("%d different things", n)
	}
	must("hq publish app:v1 B")
	must("hq restart")
	rec, _ := s.machine("hq").Snapshot().Get(splitRef("app:v1"))
	if len(rec.Releases) != 13 {
		t.Errorf("%d releases", len(rec.Releases))
	}
	groups, staged, delivered := []string{}, "", ""
	for i := range n {
		g := fmt.Sprint("hq/", i)
		groups, staged, delivered = append(groups, g), staged+" "+g+"=staged", delivered+" "+g+"=delivered"
	}
	must("hq start all app:v1=Z one(%s) all", strings.Join(groups, ","))
	must("hq observe all%s", staged)
	must("hq observe all%s", delivered)
	for i := range 2 {
		must("hq start same%d app:v1=Y one(hq/%d)", i, i+1)
		must("hq observe same%d hq/%d=staged", i, i+1)
		must("hq observe same%d hq/%d=delivered", i, i+1)
	}
	must("hq start last app:v1=X one(hq/9)")
	// On top of the base: headquarters' push, the release of two promotions of the same target to one group
	// each, and the last one.
	rec, _ = s.machine("hq").Snapshot().Get(splitRef("app:v1"))
	if got := s.views(s.machine("hq").Snapshot(), strings.Fields("app:v1 hq hq/0 hq/1 hq/2 hq/3")); len(
		rec.Releases) != 3 || got != "hq B, hq/0 Z, hq/1 Y, hq/2 Y, hq/3 Z\n" {
		t.Errorf("%s%d releases", got, len(rec.Releases))
	}
}

// TestPublish_StagedNeedsTheGroup: a proposer of an older version does not name headquarters' group, so its
// push must not be released to another group.
func TestPublish_StagedNeedsTheGroup(t *testing.T) {
	s := newStage()
	s.run(t, "hq found e1")
	s.run(t, "hq policy p:staged:app")
	c := publishChange("app:v1", "A", 1, 0)
	c.GetPublish().Group = ""
	if out := s.apply(s.machine("hq"), c); !strings.Contains(out, "upgrade its agents") {
		t.Error(out)
	}
	c.GetPublish().Group = "hq//x"
	if out := s.apply(s.machine("hq"), c); !strings.Contains(out, `group "hq//x"`) {
		t.Error(out)
	}
}

// TestReferrers_BoundedOverAllReleases: the referrers of a base and its releases are bounded together, so
// that a record can always be stored and sent.
func TestReferrers_BoundedOverAllReleases(t *testing.T) {
	s := newStage()
	s.run(t, "hq found e1")
	m := s.machine("hq")
	c := publishChange("app:v1", "A", 1, 0)
	for i := range 4000 {
		c.GetPublish().Referrers = append(c.GetPublish().Referrers, descriptor(fmt.Sprint(i)))
	}
	if out := s.apply(m, c); strings.HasPrefix(out, "refused") {
		t.Fatal(out)
	}
	start := s.start(t, strings.Fields("r1 app:v1=B one(hq/a)"))
	it := start.GetStartRollout().Rollout.Items[0]
	it.Referrers = slices.Clone(c.GetPublish().Referrers[:97])
	if out := s.apply(m, start); !strings.Contains(out, "4097 referrers") {
		t.Error(out)
	}
	if rec, _ := m.Snapshot().Get(splitRef("app:v1")); len(rec.Releases) > 0 ||
		m.Snapshot().Rollout("r1") != nil {
		t.Error("it was refused, and yet something changed")
	}
	it.Referrers = it.Referrers[:96]
	if out := s.apply(m, start); strings.HasPrefix(out, "refused") {
		t.Error(out)
	}
	if m.Snapshot().ActiveRollout(splitRef("app:v1")).GetId() != "r1" {
		t.Error("not started")
	}
}

func publishChange(ref, word string, revision, expect uint64) *catalogv1.Change {
	r := splitRef(ref)
	return &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
		Revision: revision, Expect: expect, Repository: r.Repository, Tag: r.Tag, Target: descriptor(word),
		Group: "hq",
	}}}
}
