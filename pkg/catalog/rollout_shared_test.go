package catalog_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestRollouts_Shared: products with common images are released one after another, and then some go back, in any order. None
// takes an image from another one.
func TestRollouts_Shared(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := catalog.New()
		m.Apply(foundCommand())
		clock := int64(1000)
		apply := func(c *catalogv1.Change) error {
			clock++
			before := m.Snapshot()
			err := m.Apply(&catalogv1.Command{Actor: "ann", Time: timestamppb.New(time.Unix(clock, 0)), Level: catalog.FeatureLevel, Changes: []*catalogv1.Change{c}})[0].Err
			checkInvariants(t, m.Snapshot())
			checkWhole(t, m.Snapshot())
			checkShared(t, before, m.Snapshot(), c)
			return err
		}
		end := func(id string) {
			for range 20 {
				r := m.Snapshot().Rollout(id)
				if r == nil || catalog.Ended(r) {
					return
				}
				_ = apply(&catalogv1.Change{Kind: &catalogv1.Change_ObserveRollout{ObserveRollout: observeWell(r)}})
			}
			t.Fatalf("%s does not end: %v", id, m.Snapshot().Rollout(id))
		}
		if err := apply(&catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: catalog.FeatureLevel}}}); err != nil {
			t.Fatal(err)
		}
		var ids []string
		for i := range rapid.IntRange(2, 4).Draw(t, "products") {
			groups := rapid.SliceOfNDistinct(rapid.SampledFrom(planned), 1, 4, rapid.ID).Draw(t, "groups")
			r := &catalogv1.Rollout{Id: fmt.Sprint("r", i), Plan: &catalogv1.Plan{AllGroups: rapid.Bool().Draw(t, "all groups"),
				Waves: []*catalogv1.Wave{{Name: "w", Groups: groups, MaxConcurrent: 9, OnFailure: "pause", OnOffline: "skip"}}}}
			for _, ref := range rapid.SliceOfNDistinct(drawRef, 1, 3, rapid.ID[catalog.Ref]).Draw(t, "refs") {
				r.Items = append(r.Items, &catalogv1.RolloutItem{Repository: ref.Repository, Tag: ref.Tag,
					Target: descriptor(rapid.SampledFrom([]string{"A", "A", "A", "B"}).Draw(t, "target"))})
			}
			leaveUnchanged(m.Snapshot(), r)
			if err := apply(&catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: r}}}); err != nil {
				t.Fatal(err)
			}
			end(r.Id)
			ids = append(ids, r.Id)
		}
		for _, id := range rapid.Permutation(ids).Draw(t, "order") {
			_ = apply(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{Id: id, Verb: catalog.SteerRollback}}})
			end(id)
		}
	})
}

// TestRollouts_RegionByRegion: a product that is promoted to one region after another can be taken back from the last ones.
func TestRollouts_RegionByRegion(t *testing.T) {
	t.Parallel()
	s := newStage()
	must := func(format string, args ...any) {
		t.Helper()
		if out := s.run(t, fmt.Sprintf(format, args...)); strings.HasPrefix(out, "refused") {
			t.Fatalf(format+": %s", append(args, out)...)
		}
	}
	must("hq found e1")
	must("hq level 4")
	must("hq publish web:v OLD")
	const regions = 40
	for i := range regions {
		must("hq start r%d web:v=NEW one(hq/g%d)", i, i)
		must("hq observe r%d hq/g%d=staged", i, i)
		must("hq observe r%d hq/g%d=delivered", i, i)
	}
	for _, i := range []int{regions - 3, regions - 1, regions - 5} {
		must("hq steer r%d rollback", i)
		must("hq observe r%d hq/g%d=delivered", i, i)
	}
	want := "hq/g0 NEW, hq/g35 OLD, hq/g36 NEW, hq/g37 OLD, hq/g38 NEW, hq/g39 OLD\n"
	if got := s.run(t, "hq views web:v hq/g0 hq/g35 hq/g36 hq/g37 hq/g38 hq/g39"); got != want {
		t.Errorf("%s", got)
	}
}

// TestHalfWay: a hotfix ends a rollout whose canary has its images. When the hotfix goes back, the canary returns to these.
func TestHalfWay(t *testing.T) {
	t.Parallel()
	s := newStage()
	for _, line := range []string{"hq found e1", "hq level 4", "hq publish web:v OLD", "hq start r1 web:v=NEW canary(hq/a) rest(hq/b)",
		"hq observe r1 hq/a=staged", "hq observe r1 hq/a=delivered", "hq start r2 web:v=FIX one(hq/a,hq/b) supersede"} {
		if out := s.run(t, line); strings.HasPrefix(out, "refused") {
			t.Fatal(line, ": ", out)
		}
	}
	half := func(want ...string) {
		t.Helper()
		snap := s.machine("hq").Snapshot()
		if got := snap.HalfWay(snap.Rollout("r2")); !slices.Equal(got, want) {
			t.Errorf("%v ended half way, want %v", got, want)
		}
	}
	half("r1")
	s.run(t, "hq steer r2 rollback")
	half("r1")
	if got := s.run(t, "hq views web:v hq/a hq/b"); got != "hq/a NEW, hq/b OLD\n" {
		t.Error(got)
	}
	s.run(t, "hq observe r2 hq/a=delivered hq/b=delivered")
	half("r1")
	s.run(t, "hq steer r1 rollback")
	half()
}

// TestHalfWay_RegionFirst: a region has a release by a rollout of its own, which came before that for all.
func TestHalfWay_RegionFirst(t *testing.T) {
	t.Parallel()
	s := newStage()
	half := func(want ...string) {
		t.Helper()
		snap := s.machine("hq").Snapshot()
		if got := snap.HalfWay(snap.Rollout("r2")); !slices.Equal(got, want) {
			t.Errorf("%v have some groups, want %v", got, want)
		}
	}
	for _, line := range []string{"hq found e1", "hq level 4", "hq publish web:v OLD", "hq start r1 web:v=NEW one(hq/a)",
		"hq observe r1 hq/a=staged", "hq observe r1 hq/a=delivered", "hq start r2 web:v=NEW one(hq/a,hq/b)",
		"hq observe r2 hq/a=staged hq/b=staged", "hq observe r2 hq/a=delivered hq/b=delivered"} {
		if out := s.run(t, line); strings.HasPrefix(out, "refused") {
			t.Fatal(line, ": ", out)
		}
	}
	half("r1")
	s.run(t, "hq steer r2 rollback")
	s.run(t, "hq observe r2 hq/a=delivered hq/b=delivered")
	half("r1")
	if got := s.run(t, "hq views web:v hq/a hq/b"); got != "hq/a NEW, hq/b OLD\n" {
		t.Error(got)
	}
}

// leaveUnchanged moves the items that all groups show already to the unchanged ones, as a promotion does.
func leaveUnchanged(snap *catalog.Snapshot, r *catalogv1.Rollout) {
	var items []*catalogv1.RolloutItem
	for _, it := range r.Items {
		if snap.Changes(r.Plan, it) {
			items = append(items, it)
		} else {
			r.Unchanged = append(r.Unchanged, it)
		}
	}
	r.Items = items
}

// checkShared checks that a rollback takes no image from groups where a later rollout found it in place.
func checkShared(t *rapid.T, before, after *catalog.Snapshot, c *catalogv1.Change) {
	r := before.Rollout(c.GetSteerRollout().GetId())
	if r == nil || c.GetSteerRollout().GetVerb() != catalog.SteerRollback || !catalog.Ended(r) || after.Level() < 3 {
		return
	}
	for _, x := range before.Rollouts() {
		released := slices.ContainsFunc(x.Groups, func(g *catalogv1.RolloutGroup) bool { return g.Attempts > 0 })
		if x.Id == r.Id || x.Started.AsTime().Before(r.Started.AsTime()) || catalog.UndoneOf(x) != nil || len(x.Items) == 0 ||
			catalog.Ended(x) && !released {
			continue
		}
		for _, u := range x.Unchanged {
			ref, digest := catalog.Ref{Repository: u.Repository, Tag: u.Tag}, u.Target.Digest
			was, _ := before.Get(ref)
			is, _ := after.Get(ref)
			for _, g := range x.Groups {
				if (g.Attempts > 0 || x.Settled) && showsNaively(was, g.Group) == digest && showsNaively(is, g.Group) != digest {
					t.Fatalf("the rollback of %s takes %s from %s, which %s has, too", r.Id, ref, g.Group, x.Id)
				}
			}
		}
	}
}

// TestShowsAgain: after three releases went back, the one before them does not count as replaced, although it is final.
func TestShowsAgain(t *testing.T) {
	t.Parallel()
	s := newStage()
	run := func(line string) {
		t.Helper()
		if out := s.run(t, line); strings.HasPrefix(out, "refused") {
			t.Fatal(line, ": ", out)
		}
	}
	run("hq found e1")
	run("hq level 4")
	for _, v := range []string{"A", "B", "C", "D"} {
		run("hq start r" + v + " web:v=" + v + " one(hq/a) all")
		run("hq observe r" + v + " hq/a=staged")
		run("hq observe r" + v + " hq/a=delivered")
	}
	for _, v := range []string{"D", "C", "B"} {
		run("hq steer r" + v + " rollback")
		run("hq observe r" + v + " hq/a=delivered")
	}
	if r := s.machine("hq").Snapshot().Rollout("rA"); !r.Settled || r.Items[0].SupersededBy != "" {
		t.Errorf("%v", r)
	}
}
