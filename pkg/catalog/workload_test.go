package catalog_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// workload draws the commands of a busy headquarters from a seed: overlapping and repeated promotions, their waves,
// steering, pushes and deletions. The same seed and the same state always give the same command.
//
// testdata/replay.sums depends on every draw. To add something, write another workload.
type workload struct {
	*rand.Rand
	clock   int64
	images  int
	started []*catalogv1.Rollout // as they were requested
}

var (
	workRefs = []catalog.Ref{{Repository: "app", Tag: "api"}, {Repository: "app", Tag: "db"},
		{Repository: "app", Tag: "web"}, {Repository: "staged", Tag: "v"}}
	workGroups = []string{"hq", "hq/a", "hq/b", "hq/c"}
)

// lateGroup is in no plan, but may join a rollout.
const lateGroup = "hq/late"

func newWorkload(seed uint64) *workload {
	return &workload{Rand: rand.New(rand.NewPCG(seed, 0)), clock: 1000}
}

func pick[T any](w *workload, from ...T) T { return from[w.IntN(len(from))] }

// some returns a shuffled part of a list, with at least one element.
func some[T any](w *workload, from []T) []T {
	out := slices.Clone(from)
	w.Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] })
	return out[:1+w.IntN(len(out))]
}

func (w *workload) oneIn(n int) bool { return w.IntN(n) == 0 }

func setLevel(level uint32) *catalogv1.Change {
	return &catalogv1.Change{Kind: &catalogv1.Change_SetLevel{SetLevel: &catalogv1.SetLevel{Level: level}}}
}

// headquarters returns a new headquarters at a feature level. Delivery is staged in the repository "staged".
func headquarters(level uint32) *catalog.Machine {
	m := catalog.New()
	m.Apply(foundCommand())
	m.Apply(&catalogv1.Command{Changes: []*catalogv1.Change{setLevel(level), {Kind: &catalogv1.Change_SetPolicies{
		SetPolicies: &catalogv1.SetPolicies{Policies: []*catalogv1.Policy{
			{Name: "p", Repositories: []string{"staged"}, Delivery: "staged"}}}}}}})
	return m
}

// next returns a command with one change, at the level of the snapshot. The machine may refuse it.
func (w *workload) next(snap *catalog.Snapshot) *catalogv1.Command {
	w.clock += pick[int64](w, 1, 1, 1, 1, 1, 1, 1, 1, 60, 60, 4000)
	if w.oneIn(25) {
		w.clock += 4 * 24 * 3600
	}
	return &catalogv1.Command{Actor: "ann", Time: timestamppb.New(time.Unix(w.clock, 0)), Level: snap.Level(),
		Changes: []*catalogv1.Change{w.change(snap)}}
}

func (w *workload) change(snap *catalog.Snapshot) *catalogv1.Change {
	all := snap.Rollouts()
	running := slices.DeleteFunc(slices.Clone(all), catalog.Ended)
	n := w.IntN(100)
	switch {
	case n < 5:
		return w.push(snap)
	case len(all) == 0, n < 15, len(running) == 0 && n < 65:
		return w.promote(snap)
	case n >= 93, len(running) == 0 && n < 85:
		return w.steer(pick(w, all[max(0, len(all)-4):]...), catalog.SteerRollback)
	case len(running) == 0 || n >= 90:
		return w.observe(pick(w, all...))
	}
	switch r := pick(w, running...); {
	case r.Phase == catalog.RolloutPaused && n < 70:
		return w.steer(r, catalog.SteerResume)
	case r.Phase == catalog.RolloutAwaitingApproval && n < 70:
		return w.steer(r, catalog.SteerApprove)
	case n < 78:
		return w.observe(r)
	default:
		return w.steer(r, pick(w, "pause", "skip", "skip", "retry", "abort", "rollback", "reject", "continue"))
	}
}

// image returns a new image, or sometimes one that a group shows.
func (w *workload) image(snap *catalog.Snapshot, ref catalog.Ref) *catalogv1.Descriptor {
	rec, _ := snap.Get(ref)
	if shown := catalog.Project(rec, pick(w, workGroups...)); w.oneIn(3) && catalog.TagDigest(shown) != "" {
		return shown.Target
	}
	w.images++
	return &catalogv1.Descriptor{MediaType: "application/vnd.oci.image.manifest.v1+json", Size: 1,
		Digest: fmt.Sprintf("sha256:%064d", w.images)}
}

func (w *workload) push(snap *catalog.Snapshot) *catalogv1.Change {
	ref, next := pick(w, workRefs...), snap.Position().GetRevision()+1
	held, _ := snap.Get(ref)
	if w.oneIn(4) {
		return &catalogv1.Change{Kind: &catalogv1.Change_Unpublish{Unpublish: &catalogv1.Unpublish{
			Revision: next, Expect: held.GetRevision(), Repository: ref.Repository, Tag: ref.Tag}}}
	}
	return &catalogv1.Change{Kind: &catalogv1.Change_Publish{Publish: &catalogv1.Publish{Revision: next,
		Expect: held.GetRevision(), Repository: ref.Repository, Tag: ref.Tag, Group: "hq", Target: w.image(snap, ref)}}}
}

func (w *workload) promote(snap *catalog.Snapshot) *catalogv1.Change {
	r := &catalogv1.Rollout{Plan: w.plan()}
	if n := len(w.started); n > 0 && w.oneIn(3) { // a recent release again, often with the same plan
		again := proto.CloneOf(pick(w, w.started[max(0, n-2):]...))
		if r.Items = again.Items; !w.oneIn(3) {
			r.Plan = again.Plan
		}
	} else {
		for _, ref := range some(w, workRefs) {
			r.Items = append(r.Items, &catalogv1.RolloutItem{Repository: ref.Repository, Tag: ref.Tag, Target: w.image(snap, ref)})
		}
	}
	w.started = append(w.started, proto.CloneOf(r))
	r.Id = fmt.Sprint("r", len(w.started))
	if snap.Level() >= 3 {
		leaveUnchanged(snap, r)
	}
	if w.oneIn(3) {
		r.Release = &catalogv1.ReleaseFile{Name: pick(w, "shop", "bank"), Version: r.Id, Sha256: strings.Repeat("0", 64)}
	}
	return &catalogv1.Change{Kind: &catalogv1.Change_StartRollout{StartRollout: &catalogv1.StartRollout{Rollout: r,
		Supersede: !w.oneIn(8), Others: pick(w, "", catalog.OthersFinish, catalog.OthersFinish, catalog.OthersRollback),
		DespiteRollback: pick(w, "", "", "", "it was the network")}}}
}

func (w *workload) plan() *catalogv1.Plan {
	p, groups := &catalogv1.Plan{AllGroups: w.oneIn(2)}, some(w, workGroups)
	for p.AllGroups && len(groups) < len(workGroups) {
		groups = some(w, workGroups)
	}
	for len(groups) > 0 {
		n := pick(w, len(groups), 1+w.IntN(len(groups)))
		wave := &catalogv1.Wave{Name: fmt.Sprint("w", len(p.Waves)), Groups: slices.Clone(groups[:n]),
			MaxConcurrent: pick[uint32](w, 1, 9, 9), MaxFailures: pick[uint32](w, 0, 9), Deadline: durationpb.New(time.Hour),
			OnFailure: pick(w, "pause", "abort", "rollback"), OnOffline: pick(w, "skip", "skip", "wait", "fail")}
		switch w.IntN(16) {
		case 0:
			wave.Soak = durationpb.New(time.Hour)
		case 1:
			wave.Window = &catalogv1.Window{Allow: []string{"0 1 * * * / 4h"}}
		case 2:
			wave.Before = []*catalogv1.Gate{{Kind: &catalogv1.Gate_Approval{Approval: &catalogv1.Approval{}}}}
		case 3:
			check := func(baseline, condition string) []*catalogv1.Gate {
				return []*catalogv1.Gate{{Kind: &catalogv1.Gate_Check{Check: &catalogv1.Check{Url: "http://x/", Baseline: baseline,
					SuccessCondition: condition, Interval: durationpb.New(time.Second), Timeout: durationpb.New(time.Hour)}}}}
			}
			wave.Before, wave.After = check(catalog.BaselineMeasure, ""), check(catalog.BaselineCompare, "result[0] < 1")
		}
		p.Waves, groups = append(p.Waves, wave), groups[n:]
	}
	return p
}

func (w *workload) steer(r *catalogv1.Rollout, verb string) *catalogv1.Change {
	s := &catalogv1.SteerRollout{Id: r.Id, Verb: verb, Reason: "why"}
	switch verb {
	case catalog.SteerSkip, catalog.SteerRetry:
		s.Group = pick(w, r.Groups...).Group
	case catalog.SteerContinue:
		s.Past = pick(w, catalog.PastCheck, catalog.PastWindow, catalog.PastFailures)
	case catalog.SteerRollback:
		s.Past = pick(w, "", "", catalog.PastFreezes)
	}
	return &catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: s}}
}

// observe reports that most groups do what they should.
func (w *workload) observe(r *catalogv1.Rollout) *catalogv1.Change {
	o := observeWell(r)
	o.WindowOpen, o.Elapsed = !w.oneIn(3), durationpb.New(pick(w, time.Second, time.Second, 2*time.Hour))
	for _, g := range o.Groups {
		if g.Sites = []string{"site"}; w.oneIn(8) {
			g.State, g.Sites = pick(w, "pending", "failed", "offline", "offline", "frozen"), nil
		}
	}
	if w.oneIn(3) {
		o.Check = nil
	}
	if w.oneIn(12) {
		o.Joined = []*catalogv1.JoinedGroup{{Group: lateGroup, Wave: uint32(w.IntN(len(r.Waves)))}}
	}
	return &catalogv1.Change{Kind: &catalogv1.Change_ObserveRollout{ObserveRollout: o}}
}

// summary returns one line about a change, for the history of a test that fails.
func summary(c *catalogv1.Change) string {
	items := func(list []*catalogv1.RolloutItem) (out []string) {
		for _, it := range list {
			out = append(out, it.Tag+"="+short(it.Target.Digest))
		}
		return out
	}
	switch s := c.GetStartRollout(); {
	case s != nil:
		r := s.Rollout
		var waves [][]string
		for _, w := range r.Plan.Waves {
			waves = append(waves, w.Groups)
		}
		return fmt.Sprintf("start %s %v unchanged=%v waves=%v all=%v others=%s release=%s", r.Id, items(r.Items),
			items(r.Unchanged), waves, r.Plan.AllGroups, s.Others, r.Release.GetName())
	case c.GetPublish() != nil:
		return "push " + c.GetPublish().Tag + "=" + short(c.GetPublish().Target.Digest)
	case c.GetUnpublish() != nil:
		return "delete " + c.GetUnpublish().Tag
	case c.GetSteerRollout() != nil:
		return c.GetSteerRollout().Verb + " " + c.GetSteerRollout().Id + " " + c.GetSteerRollout().Group
	}
	return "observe " + c.GetObserveRollout().GetId()
}

// short returns the number of a workload's image.
func short(digest string) string { return strings.TrimLeft(strings.TrimPrefix(digest, "sha256:"), "0") }
