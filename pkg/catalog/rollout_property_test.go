package catalog_test

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
	"pgregory.net/rapid"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

var (
	planned  = []string{"hq", "hq/a", "hq/b", "hq/c", "hq/d", "hq/e"}
	everyone = append([]string{"hq/late"}, planned...) // a group that is in no plan
	moving   = []catalog.Ref{{Repository: "app", Tag: "v1"}, {Repository: "app", Tag: "v2"},
		{Repository: "rel/x", Tag: "v1"}}
	drawRef = rapid.SampledFrom(moving)
)

func drawDuration(t *rapid.T, what string, choices ...time.Duration) *durationpb.Duration {
	return durationpb.New(rapid.SampledFrom(choices).Draw(t, what))
}

func drawGates(t *rapid.T, what string) (out []*catalogv1.Gate) {
	for range rapid.SampledFrom([]int{0, 0, 0, 1, 2}).Draw(t, what) {
		g := &catalogv1.Gate{Kind: &catalogv1.Gate_Approval{Approval: &catalogv1.Approval{}}}
		if rapid.Bool().Draw(t, "check?") {
			g = &catalogv1.Gate{Kind: &catalogv1.Gate_Check{Check: &catalogv1.Check{
				Url: "http://x/", Interval: durationpb.New(time.Second), Timeout: durationpb.New(time.Hour),
				SuccessCondition: rapid.SampledFrom([]string{"", "result[0] < 1"}).Draw(t, "condition"),
				Baseline:         rapid.SampledFrom([]string{"", "measure", "compare"}).Draw(t, "baseline")}}}
		}
		out = append(out, g)
	}
	return out
}

// drawPlan draws a plan that always ends.
func drawPlan(t *rapid.T) *catalogv1.Plan {
	plan := &catalogv1.Plan{AllGroups: rapid.Bool().Draw(t, "all groups")}
	left := rapid.Permutation(planned).Draw(t, "order")
	for i := range rapid.IntRange(1, 3).Draw(t, "waves") {
		n := rapid.IntRange(1, 2).Draw(t, "groups")
		w := &catalogv1.Wave{
			Name: fmt.Sprint("w", i), Groups: slices.Clone(left[:n]),
			MaxConcurrent: rapid.Uint32Range(1, 2).Draw(t, "max concurrent"),
			MaxFailures:   rapid.Uint32Range(0, 1).Draw(t, "max failures"),
			Soak:          drawDuration(t, "soak", 0, 0, time.Minute, time.Hour),
			Deadline:      drawDuration(t, "deadline", time.Minute, time.Hour),
			Before:        drawGates(t, "before"), After: drawGates(t, "after"),
			OnFailure: rapid.SampledFrom([]string{"pause", "abort", "rollback"}).Draw(t, "on failure"),
			OnOffline: rapid.SampledFrom([]string{"wait", "skip", "fail"}).Draw(t, "on offline"),
		}
		if rapid.IntRange(0, 3).Draw(t, "window?") == 0 {
			w.Window = &catalogv1.Window{Allow: []string{"0 1 * * * / 4h"}}
		}
		w.AwaitHealthy = rapid.IntRange(0, 3).Draw(t, "await?") == 3
		w.NeedsCanary = w.AwaitHealthy && w.OnOffline == "skip"
		w.SoakNeedsContact = rapid.Bool().Draw(t, "soak needs contact")
		left = left[n:]
		plan.Waves = append(plan.Waves, w)
	}
	return plan
}

func drawStart(t *rapid.T, snap *catalog.Snapshot) *catalogv1.Change {
	r := &catalogv1.Rollout{Id: fmt.Sprint("r", rapid.IntRange(1, 200).Draw(t, "rollout")), Plan: drawPlan(t)}
	for _, ref := range rapid.SliceOfNDistinct(drawRef, 1, 2, rapid.ID[catalog.Ref]).Draw(t, "refs") {
		r.Items = append(r.Items, &catalogv1.RolloutItem{
			Repository: ref.Repository, Tag: ref.Tag, Target: descriptor(drawTarget.Draw(t, "target")),
			Referrers: drawDescriptors(t)})
	}
	if rapid.Bool().Draw(t, "leave what is unchanged") {
		leaveUnchanged(snap, r)
	}
	return &catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{
		Rollout: r, Supersede: rapid.Bool().Draw(t, "supersede"),
		Others: rapid.SampledFrom([]string{"", catalog.OthersFinish, catalog.OthersRollback}).Draw(t, "others")}}}
}

// drawRollout draws a known rollout, usually a running one, or nil if there is none.
func drawRollout(t *rapid.T, snap *catalog.Snapshot) *catalogv1.Rollout {
	all := snap.Rollouts()
	going := slices.DeleteFunc(slices.Clone(all), catalog.Ended)
	if len(going) > 0 && rapid.IntRange(0, 4).Draw(t, "going?") > 0 {
		all = going
	}
	if len(all) == 0 {
		return nil
	}
	return rapid.SampledFrom(all).Draw(t, "which rollout")
}

func drawObservation(t *rapid.T, r *catalogv1.Rollout) *catalogv1.Change {
	if rapid.Bool().Draw(t, "all is well") {
		return &catalogv1.Change{Kind: &catalogv1.Change_ObserveRollout{ObserveRollout: observeWell(r)}}
	}
	o := &catalogv1.ObserveRollout{
		Id: r.Id, Seen: r.Version - rapid.Uint64Range(0, min(1, r.Version)).Draw(t, "late"),
		WindowOpen: rapid.Bool().Draw(t, "window"),
		Elapsed:    drawDuration(t, "elapsed", 0, time.Minute, time.Hour),
	}
	states := rapid.SampledFrom([]string{"staged", "staged", "delivered", "delivered", "delivered", "pending",
		"failed", "offline", "frozen"})
	health := rapid.SampledFrom([]string{"healthy", "starting", "failing"})
	for _, g := range everyone {
		if rapid.IntRange(0, 2).Draw(t, "look") > 0 {
			o.Groups = append(o.Groups, &catalogv1.ObservedGroup{
				Group: g, State: states.Draw(t, "state"), Reason: "x",
				Running: &catalogv1.Running{State: health.Draw(t, "health")},
				Contact: catalogv1.Contact(rapid.Int32Range(0, 2).Draw(t, "contact")),
				Sites: rapid.SliceOfNDistinct(rapid.SampledFrom([]string{"s1", "s2"}), 0, 2, rapid.ID).Draw(t,
					"sites")})
		}
	}
	if rapid.IntRange(0, 3).Draw(t, "joined?") == 0 {
		o.Joined = []*catalogv1.JoinedGroup{{Group: rapid.SampledFrom(everyone).Draw(t, "joined"),
			Wave: rapid.Uint32Range(0, 2).Draw(t, "its wave")}}
	}
	if rapid.Bool().Draw(t, "check?") {
		o.Check = &catalogv1.ObservedCheck{
			Wave: r.Wave, After: rapid.Bool().Draw(t, "after"), Index: rapid.Uint32Range(0, 1).Draw(t, "index"),
			Passed: rapid.Bool().Draw(t, "passed"), Detail: "503",
		}
		if rapid.Bool().Draw(t, "answer?") {
			o.Check.Answer = &catalogv1.GateAnswer{Value: "1", Verdict: rapid.SampledFrom([]string{"", "good", "bad"}).Draw(t, "verdict")}
		}
	}
	return &catalogv1.Change{Kind: &catalogv1.Change_ObserveRollout{ObserveRollout: o}}
}

var steerings = []string{"pause", "resume", "approve", "reject", "skip", "retry", "abort", "rollback", "resume",
	"approve", "approve", "continue"}

// drawDelivery draws a change related to rollouts.
func drawDelivery(t *rapid.T, snap *catalog.Snapshot) *catalogv1.Change {
	ref := drawRef.Draw(t, "ref")
	held, _ := snap.Get(ref)
	next := snap.Position().GetRevision() + 1
	kind := rapid.IntRange(0, 19).Draw(t, "delivery")
	switch kind {
	case 0, 1, 2:
		return drawStart(t, snap)
	case 3, 4:
		return &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{
			Revision: next, Expect: held.GetRevision(), Repository: ref.Repository, Tag: ref.Tag, Group: "hq",
			Target: descriptor(drawTarget.Draw(t, "target")), Referrers: drawDescriptors(t),
		}}}
	case 5:
		return &catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: &catalogv1.Unpublish{
			Revision: next, Expect: held.GetRevision(), Repository: ref.Repository, Tag: ref.Tag}}}
	case 6:
		set := &catalogv1.SetPolicies{}
		if rapid.IntRange(0, 3).Draw(t, "policies") > 0 {
			set.Policies = []*catalogv1.Policy{{Name: "p", Repositories: []string{"rel/**"}, Delivery: "staged",
				MaxFreeze: durationpb.New(time.Hour)}}
		}
		return &catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: set}}
	case 7:
		f := &catalogv1.Freeze{Group: "hq", Until: timestamppb.New(snap.Clock().Add(time.Hour)), Reason: "r"}
		if rapid.Bool().Draw(t, "thaw") {
			f = nil
		}
		return &catalogv1.Change{Kind: &catalogv1.Change_SetFreeze{SetFreeze: &catalogv1.SetFreeze{Freeze: f}}}
	case 8:
		if rapid.Bool().Draw(t, "exception") {
			return &catalogv1.Change{Kind: &catalogv1.Change_AddFreezeException{AddFreezeException: &catalogv1.FreezeException{
				Rollout: rapid.SampledFrom([]string{"r1", "r2"}).Draw(t, "excepted"), Returns: []*catalogv1.FrozenReturn{
					{Repository: "app/web", Tag: "1", Digest: digest("A"), Before: digest("B")}}}}}
		}
		return &catalogv1.Change{Kind: &catalogv1.Change_SetFreezesAbove{
			SetFreezesAbove: &catalogv1.SetFreezesAbove{Freezes: []*catalogv1.Freeze{
				{Group: rapid.SampledFrom([]string{"hq", "hq/a"}).Draw(t, "above"),
					Until: timestamppb.New(time.Unix(500, 0))}}}}}
	}
	r := drawRollout(t, snap)
	if r == nil {
		return drawStart(t, snap)
	}
	if kind > 12 {
		return drawObservation(t, r)
	}
	return &catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{
		Id: r.Id, Verb: rapid.SampledFrom(steerings).Draw(t, "verb"),
		Group: rapid.SampledFrom(planned).Draw(t, "group"), Reason: "why",
		Past: rapid.SampledFrom([]string{catalog.PastCheck, catalog.PastWindow, catalog.PastFailures, catalog.PastFreezes}).Draw(t, "past"),
	}}}
}

// showsNaively returns the target of a group for a record, by a literal implementation of the rule.
func showsNaively(rec *catalogv1.Record, group string) string {
	out := rec.GetTarget().GetDigest()
	if rec.GetDeleted() {
		out = ""
	}
	for _, r := range rec.GetReleases() {
		if slices.Contains(r.Groups, group) {
			out = r.Target.GetDigest()
		}
	}
	return out
}

// TestRollouts_Random: after any changes in any order, the limits of every plan are kept, each group has the
// right target, and every rollout ends.
func TestRollouts_Random(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m, clock := catalog.New(), int64(1000)
		apply := func(c *catalogv1.Change) catalog.Result {
			return m.Apply(&catalogv1.Command{Actor: "ann", Time: timestamppb.New(time.Unix(clock, 0)),
				Level: m.Snapshot().Level(), Changes: []*catalogv1.Change{c}})[0]
		}
		m.Apply(foundCommand())
		raise := rapid.IntRange(0, 60).Draw(t, "upgraded after")
		for i := range rapid.IntRange(1, 60).Draw(t, "commands") {
			if i == raise/2 {
				apply(&catalogv1.Change{Kind: &catalogv1.Change_SetLevel{
					SetLevel: &catalogv1.SetLevel{Level: catalog.FeatureLevel}}})
			}
			if rapid.IntRange(0, 7).Draw(t, "restart") == 0 {
				again, err := catalog.Restore(bytes.NewReader(snapshotBytes(t, m.Snapshot())))
				if err != nil {
					t.Fatal(err)
				}
				m = again
			}
			clock += rapid.SampledFrom([]int64{0, 1, 10, 120, 4000, 300_000}).Draw(t, "time passes")
			before := m.Snapshot()
			c := drawDelivery(t, before)
			data := snapshotBytes(t, before)
			res := apply(c)
			after := m.Snapshot()
			if res.Err != nil && !equalButClock(t, data, after) {
				t.Fatalf("refused with %v, and yet something changed", res.Err)
			}
			checkInvariants(t, after)
			checkRefs(t, before, after, res)
			checkRollouts(t, before, after, c)
			checkShown(t, before, after, c)
			checkWhole(t, after)
			checkReplaced(t, before, after)
			checkShared(t, before, after, c)
			checkWaiting(t, before, after)
		}
		finishAll(t, m, &clock, apply)
	})
}

// finishAll acts as a root with an operator, or as a root whose groups do not respond, until every rollout
// has ended or waits for a person.
func finishAll(t *rapid.T, m *catalog.Machine, clock *int64, apply func(*catalogv1.Change) catalog.Result) {
	silent := rapid.Bool().Draw(t, "silent")
	for range 200 {
		going := slices.DeleteFunc(m.Snapshot().Rollouts(), func(r *catalogv1.Rollout) bool {
			waitsForPerson := r.Phase == "paused" || r.Phase == "awaiting-approval" ||
				slices.ContainsFunc(r.Groups, (*catalogv1.RolloutGroup).GetAwaited)
			return catalog.Ended(r) || silent && (waitsForPerson || waitsForOther(m, r))
		})
		if len(going) == 0 {
			return
		}
		for _, r := range going {
			*clock += 7200
			for _, verb := range []string{"resume", "approve"} {
				if !silent {
					apply(&catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{
						SteerRollout: &catalogv1.SteerRollout{Id: r.Id, Verb: verb}}})
				}
			}
			r = m.Snapshot().Rollout(r.Id)
			o := observeWell(r)
			if silent {
				o.Check, o.Groups = nil, nil
			}
			apply(&catalogv1.Change{Kind: &catalogv1.Change_ObserveRollout{ObserveRollout: o}})
		}
	}
	for _, r := range m.Snapshot().Rollouts() {
		if !catalog.Ended(r) {
			t.Fatalf("does not end (silent: %v): %v", silent, r)
		}
	}
}

// waitsForOther reports whether a rollout has to wait for one that took over a ref.
func waitsForOther(m *catalog.Machine, r *catalogv1.Rollout) bool {
	return slices.ContainsFunc(r.Items, func(it *catalogv1.RolloutItem) bool {
		over := m.Snapshot().Rollout(it.SupersededBy)
		return over != nil && !catalog.Ended(over)
	})
}

// observeWell returns what a root observes if everything succeeds, two hours later.
func observeWell(r *catalogv1.Rollout) *catalogv1.ObserveRollout {
	o := &catalogv1.ObserveRollout{Id: r.Id, Seen: r.Version, WindowOpen: true,
		Elapsed: durationpb.New(2 * time.Hour), Check: waitingCheck(r)}
	for _, g := range r.Groups {
		state := "delivered"
		if g.Phase == "staging" || g.Phase == "pending" {
			state = "staged"
		}
		o.Groups = append(o.Groups, &catalogv1.ObservedGroup{Group: g.Group, State: state})
	}
	return o
}

func waitingCheck(r *catalogv1.Rollout) *catalogv1.ObservedCheck {
	if int(r.Wave) >= len(r.Waves) {
		return nil
	}
	for _, g := range r.Waves[r.Wave].Gates {
		list := r.Plan.Waves[r.Wave].Before
		if g.After {
			list = r.Plan.Waves[r.Wave].After
		}
		if g.Result == catalog.GateWaiting && list[g.Index].GetCheck() != nil {
			return &catalogv1.ObservedCheck{Wave: r.Wave, After: g.After, Index: g.Index, Passed: true,
				Answer: &catalogv1.GateAnswer{Value: "0", Verdict: catalog.AnswerGood}}
		}
	}
	return nil
}
