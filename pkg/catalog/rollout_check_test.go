package catalog_test

import (
	"bytes"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// equalButClock reports whether a state equals a written one, except for the clock, which also advances with
// refused changes.
func equalButClock(t *rapid.T, data []byte, after *catalog.Snapshot) bool {
	m, err := catalog.Restore(bytes.NewReader(data))
	if err != nil {
		t.Fatal(err)
	}
	m.Apply(&catalogv1.Command{Time: timestamppb.New(after.Clock())})
	return bytes.Equal(snapshotBytes(t, m.Snapshot()), snapshotBytes(t, after))
}

// checkRefs checks that a result names exactly the records that changed.
func checkRefs(t *rapid.T, before, after *catalog.Snapshot, res catalog.Result) {
	named, changed := map[catalog.Ref]bool{}, map[catalog.Ref]bool{}
	for _, ref := range res.Refs {
		named[ref] = true
	}
	for rec := range after.Since(0) {
		if old, _ := before.Get(catalog.RefOf(rec)); !proto.Equal(old, rec) {
			changed[catalog.RefOf(rec)] = true
			if rec.Revision <= before.Position().GetRevision() {
				t.Fatalf("%s changed at revision %d", catalog.RefOf(rec), rec.Revision)
			}
		}
	}
	if !maps.Equal(named, changed) {
		t.Fatalf("changed are %v, named are %v", changed, named)
	}
}

func checkRollouts(t *rapid.T, before, after *catalog.Snapshot, c *catalogv1.Change) {
	ended := 0
	under := map[catalog.Ref]string{}
	for _, r := range after.Rollouts() {
		if catalog.Ended(r) {
			ended++
		}
		checkWaves(t, r)
		checkBounds(t, before.Rollout(r.Id), r, c, after.Level() >= 3)
		for _, it := range r.Items {
			ref := catalog.Ref{Repository: it.Repository, Tag: it.Tag}
			active := after.ActiveRollout(ref)
			if it.SupersededBy != "" {
				if active == r {
					t.Fatalf("%s lost %s to %s, and controls it", r.Id, ref, it.SupersededBy)
				}
				continue
			}
			if catalog.Ended(r) == (active == r) {
				t.Fatalf("%s is %s, %s is under %v", r.Id, r.Phase, ref, active.GetId())
			}
			if other := under[ref]; !catalog.Ended(r) && other != "" {
				t.Fatalf("%s is under %s and under %s", ref, other, r.Id)
			}
			if !catalog.Ended(r) {
				under[ref] = r.Id
			}
			rec, _ := after.Get(ref)
			for _, rel := range rec.GetReleases() {
				for _, g := range r.Groups {
					if rel.Rollout == r.Id && !r.Settled && slices.Contains(rel.Groups, g.Group) &&
						r.Waves[g.Wave].Opened == nil {
						t.Fatalf("%s: %s was released before its wave was opened", r.Id, g.Group)
					}
					if rel.Rollout == r.Id && !r.Settled && slices.Contains(rel.Groups, g.Group) &&
						passedBefore(r.Waves[g.Wave]) != len(r.Plan.Waves[g.Wave].Before) {
						t.Fatalf("%s: %s was released before the gates of its wave passed", r.Id, g.Group)
					}
				}
			}
		}
	}
	if ended > 100 {
		t.Fatalf("%d ended rollouts are remembered", ended)
	}
}

// passedBefore counts the gates before a wave that have passed.
func passedBefore(w *catalogv1.RolloutWave) int {
	n := 0
	for _, g := range w.Gates {
		if !g.After && g.Result == catalog.GatePassed {
			n++
		}
	}
	return n
}

// checkWaves checks that at most one wave is open, that the waves before it are over, and that those after it
// have not started.
func checkWaves(t *rapid.T, r *catalogv1.Rollout) {
	forward := !catalog.Ended(r) && r.Phase != "rolling-back" && r.ResumePhase != "rolling-back"
	for i, w := range r.Waves {
		want := "open"
		switch {
		case uint32(i) < r.Wave:
			want = "succeeded"
		case uint32(i) > r.Wave:
			want = "pending"
		}
		is := w.Phase
		switch is {
		case "awaiting-window", "awaiting-approval", "checking", "running", "soaking":
			is = "open"
		}
		if forward && is != want || !forward && is != "succeeded" && is != "failed" && is != "skipped" {
			t.Fatalf("%s %s, wave %d: %s is %s", r.Id, r.Phase, r.Wave, w.Name, w.Phase)
		}
		if plan := r.Plan.Waves[i]; w.Phase == "succeeded" {
			passed := 0
			for _, g := range w.Gates {
				if g.Result == "passed" {
					passed++
				}
			}
			if w.Soaked.AsDuration() < plan.Soak.AsDuration() || passed != len(plan.Before)+len(plan.After) {
				t.Fatalf("%s: %s succeeded, soaked %v of %v, %d gates passed", r.Id, w.Name,
					w.Soaked.AsDuration(), plan.Soak.AsDuration(), passed)
			}
		}
	}
}

// checkBounds checks a change of a rollout's state. before is nil if the rollout has just started.
func checkBounds(t *rapid.T, before, r *catalogv1.Rollout, c *catalogv1.Change, atOnce bool) {
	o := c.GetObserveRollout()
	backIn := -1
	for i, plan := range r.Plan.Waves {
		running, back, failed := 0, 0, 0
		for _, g := range r.Groups {
			if int(g.Wave) != i {
				continue
			}
			switch {
			case isLate(r, g): // it doesn't wait for the others
			case g.Phase == "running" && !catalog.Ended(r):
				running++
			case g.Phase == "rolling-back" && r.Phase == "rolling-back":
				back++
			case g.Phase == "failed" && !g.Counted:
				failed++
			}
		}
		if running > int(plan.MaxConcurrent) || back > int(plan.MaxConcurrent) && !atOnce {
			t.Fatalf("%s: %d released and %d taken back at once, %d may", r.Id, running, back,
				plan.MaxConcurrent)
		}
		if back > 0 && backIn >= 0 && !atOnce {
			t.Fatalf("%s: waves %d and %d are rolled back at once", r.Id, backIn, i)
		}
		if back > 0 {
			backIn = i
		}
		if forward := !catalog.Ended(r) && r.Phase != "paused" && r.Phase != "rolling-back"; forward &&
			i == int(r.Wave) && failed > int(plan.MaxFailures) && !ignored(r.Waves[i], catalog.PastFailures) {
			t.Fatalf("%s is %s: %d groups failed, %d may", r.Id, r.Phase, failed, plan.MaxFailures)
		}
	}
	for _, g := range r.Groups {
		checkRelease(t, before, r, groupOf(before, g.Group), g, o)
	}
	verb := c.GetSteerRollout().GetVerb()
	if resumed := slices.Contains([]string{"resume", "continue", "retry"}, verb); before.GetPhase() == "paused" &&
		r.Phase == "paused" && !resumed {
		for i, w := range r.Waves {
			if !proto.Equal(w, before.Waves[i]) {
				t.Fatalf("%s: wave %s advanced while paused: %v, %v", r.Id, w.Name, before.Waves[i], w)
			}
		}
	}
	if int(before.GetWave()) < len(before.GetWaves()) {
		w, is := before.Waves[before.Wave], r.Waves[before.Wave]
		if soaked := is.Soaked.AsDuration() - w.Soaked.AsDuration(); w.Phase == "soaking" &&
			soaked > o.GetElapsed().AsDuration() {
			t.Fatalf("%s: soaked %v in %v", r.Id, soaked, o.GetElapsed().AsDuration())
		}
	}
}

// groupOf returns the state of a group in a rollout; nil if it has none.
func groupOf(r *catalogv1.Rollout, path string) *catalogv1.RolloutGroup {
	for _, g := range r.GetGroups() {
		if g.Group == path {
			return g
		}
	}
	return nil
}

// isLate reports whether a group joined after its wave had been released.
func isLate(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	w := r.Waves[g.Wave]
	return slices.ContainsFunc(r.Steps, func(s *catalogv1.RolloutStep) bool {
		return s.Text == "joined: "+g.Group+": wave "+w.Name
	})
}

func ignored(w *catalogv1.RolloutWave, past string) bool {
	return slices.ContainsFunc(w.Exceptions, func(x *catalogv1.Exception) bool { return x.Past == past })
}

// checkRelease checks that a group is released only when its content has arrived or the rollout does not wait
// for it, and never during a pause.
func checkRelease(t *rapid.T, before, r *catalogv1.Rollout, was, g *catalogv1.RolloutGroup,
	o *catalogv1.ObserveRollout) {
	if g.Attempts == was.GetAttempts() || isLate(r, g) {
		return
	}
	state := ""
	for _, s := range o.GetGroups() {
		if s.Group == g.Group {
			state = s.State
		}
	}
	away := state == "offline" || state == "frozen"
	skipped := away && r.Plan.Waves[g.Wave].OnOffline == "skip"
	if was.GetPhase() != "staged" && state != "staged" && state != "delivered" && !skipped {
		t.Fatalf("%s: %s was released: it was %s, and seen as %q", r.Id, g.Group, was.GetPhase(), state)
	}
	if before.GetPhase() == "paused" && r.Phase == "paused" || catalog.Ended(before) {
		t.Fatalf("%s: %s was released while %s", r.Id, g.Group, before.GetPhase())
	}
	if w := r.Plan.Waves[g.Wave]; w.Window != nil && !o.GetWindowOpen() &&
		!ignored(r.Waves[g.Wave], catalog.PastWindow) {
		t.Fatalf("%s: %s was released outside the window", r.Id, g.Group)
	}
}

// checkShown checks the targets of the groups. In a rollout, a released group has the new target and any
// other group its previous one. Only a rollout with the group, a push, or a finalized rollout changes a
// group's target.
func checkShown(t *rapid.T, before, after *catalog.Snapshot, c *catalogv1.Change) {
	for _, r := range after.Rollouts() {
		justBack := r.Phase == "rolled-back" && before.Rollout(r.Id).GetPhase() != "rolled-back"
		for i, it := range r.Items {
			if it.SupersededBy != "" {
				continue
			}
			rec, _ := after.Get(catalog.Ref{Repository: it.Repository, Tag: it.Tag})
			rel := slices.IndexFunc(rec.GetReleases(),
				func(rel *catalogv1.Release) bool { return rel.Rollout == r.Id })
			pushed := slices.ContainsFunc(rec.GetReleases()[rel+1:],
				func(rel *catalogv1.Release) bool { return rel.Rollout == "" })
			for _, g := range r.Groups {
				want := g.Before[i]
				if rel >= 0 && slices.Contains(rec.Releases[rel].Groups, g.Group) {
					want = it.Target.Digest
				}
				if got := showsNaively(rec, g.Group); got != want && (!catalog.Ended(r) || justBack) &&
					(g.Group != "hq" || !pushed) {
					t.Fatalf("%s %s: %s shows %s of %s:%s, not %s", r.Id, r.Phase, g.Group, got, it.Repository,
						it.Tag, want)
				}
			}
		}
	}
	for _, ref := range moving {
		was, _ := before.Get(ref)
		rec, _ := after.Get(ref)
		for _, g := range everyone {
			v := catalog.Project(rec, g)
			got := ""
			if v != nil && !v.Deleted {
				got = v.Target.Digest
			}
			if got != showsNaively(rec, g) {
				t.Fatalf("%s: Project says that %s shows %s, it shows %s", ref, g, got, showsNaively(rec, g))
			}
			if got != "" && !slices.ContainsFunc(catalog.Content(rec),
				func(c catalog.Target) bool { return c.Descriptor.Digest == got }) {
				t.Fatalf("%s: %s shows %s, which is not in its content", ref, g, got)
			}
			rollout := c.GetStartRollout() != nil || c.GetSteerRollout() != nil || c.GetObserveRollout() != nil
			staged := c.GetPublish() != nil && after.PolicyFor(ref.Repository).GetDelivery() == "staged"
			if had := showsNaively(was, g); got != had && (rollout || staged && g != "hq") &&
				!mayChange(before, after, was, rec, g) {
				t.Fatalf("%s: %s came to show %s instead of %s", ref, g, got, had)
			}
			if old := showsNaively(was, g); old != "" && old != v.GetTarget().GetDigest() &&
				!slices.Contains(v.History, old) && len(rec.History) < 10 {
				t.Fatalf("%s: %s showed %s, which is not in its history %v", ref, g, old, v.History)
			}
		}
	}
}

// checkWhole checks that a group which has a release has all of it, also refs that another rollout took over and does not
// give to this group, or no longer: no group shows a part of two releases that nobody planned.
func checkWhole(t *rapid.T, after *catalog.Snapshot) {
	for _, r := range after.Rollouts() {
		if r.Settled {
			continue
		}
		released := map[string]bool{}
		for _, it := range r.Items {
			rec, _ := after.Get(catalog.Ref{Repository: it.Repository, Tag: it.Tag})
			for _, rel := range rec.GetReleases() {
				for _, g := range rel.Groups {
					released[g] = released[g] || rel.Rollout == r.Id
				}
			}
		}
		for _, it := range r.Items {
			rec, _ := after.Get(catalog.Ref{Repository: it.Repository, Tag: it.Tag})
			at := slices.IndexFunc(rec.GetReleases(), func(rel *catalogv1.Release) bool { return rel.Rollout == r.Id })
			for _, g := range r.Groups {
				names := func(rel *catalogv1.Release) bool { return slices.Contains(rel.Groups, g.Group) }
				older := at >= 0 && slices.ContainsFunc(rec.Releases[:at], names)
				if at >= 0 && released[g.Group] && !slices.ContainsFunc(rec.Releases[at:], names) && (older || !it.Replaced) {
					t.Fatalf("%s %s: %s has the release, but not %s:%s, which %s took over", r.Id, r.Phase, g.Group,
						it.Repository, it.Tag, it.SupersededBy)
				}
			}
		}
	}
}

// checkReplaced checks that a rollout gives no group the image that everybody else has replaced, if the group shows that of
// everybody.
func checkReplaced(t *rapid.T, before, after *catalog.Snapshot) {
	for _, r := range after.Rollouts() {
		for _, it := range r.Items {
			ref := catalog.Ref{Repository: it.Repository, Tag: it.Tag}
			was, _ := before.Get(ref)
			rec, _ := after.Get(ref)
			for _, rel := range rec.GetReleases() {
				for _, g := range rel.Groups {
					if it.Replaced && rel.Rollout == r.Id && !r.Settled && !slices.ContainsFunc(was.GetReleases(),
						func(rel *catalogv1.Release) bool { return slices.Contains(rel.Groups, g) }) {
						t.Fatalf("%s: %s got %s, which %s has replaced for everybody", r.Id, g, ref, it.SupersededBy)
					}
				}
			}
		}
	}
}

// checkWaiting checks that the root looks again at a rollout that waits for another one, whenever the groups for which it
// waits have changed. Nothing else tells the root.
func checkWaiting(t *rapid.T, before, after *catalog.Snapshot) {
	for _, r := range after.Rollouts() {
		was := before.Rollout(r.Id)
		if was == nil || catalog.Ended(r) || after.Level() != before.Level() {
			continue
		}
		if had, has := waitsFor(before, was), waitsFor(after, r); !maps.Equal(had, has) && r.Version == was.Version {
			t.Fatalf("%s waited for %v and now for %v, and nobody looks at it", r.Id, had, has)
		}
	}
}

// waitsFor returns the groups that others, which took over refs of a rollout, have not reached, or all while they are rolled back.
func waitsFor(snap *catalog.Snapshot, r *catalogv1.Rollout) map[string]bool {
	out := map[string]bool{}
	for _, it := range r.Items {
		if over := snap.Rollout(it.SupersededBy); over != nil && !it.Replaced && !catalog.Ended(over) && snap.Level() >= 3 {
			back := over.Phase == "rolling-back" || over.ResumePhase == "rolling-back" // a person decides what follows
			for _, g := range over.Groups {
				if back || slices.Contains([]string{"pending", "staging", "staged"}, g.Phase) || g.Phase == "failed" && g.Attempts == 0 {
					out[g.Group] = true
				}
			}
		}
	}
	return out
}

// mayChange reports whether a rollout released to a group or rolled it back, or whether the target of a plan for all
// groups became the base for those that are not in it.
func mayChange(before, after *catalog.Snapshot, was, rec *catalogv1.Record, group string) bool {
	in := func(rec *catalogv1.Record, id string) (named bool, all int) {
		for _, rel := range rec.GetReleases() {
			if rel.Rollout == id {
				return slices.Contains(rel.Groups, group), len(rel.Groups)
			}
		}
		return false, 0
	}
	for _, r := range after.Rollouts() {
		had, all := in(was, r.Id)
		has, _ := in(rec, r.Id)
		settled := r.Settled && !before.Rollout(r.Id).GetSettled()
		switch {
		case had != has && (!settled || r.Phase == "rolled-back"):
			return true
		case settled && r.Phase == "succeeded" && r.Plan.AllGroups && !had && all > 0 &&
			(all == len(r.Groups) || after.Level() >= 3 && groupOf(r, group) == nil):
			return true
		}
	}
	return false
}
