package catalog_test

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

var (
	modelFirst = flag.Uint64("model.first", 0, "the seed of the first workload of TestModel_Long")
	modelSeeds = flag.Uint64("model.seeds", 100, "the number of workloads that TestModel_Long runs")
)

// model is the reference implementation of the rollout model in DESIGN.md. It keeps every layer of every ref, and
// knows nothing of covers, sharing or folding. It asks the machine only how far each rollout has come.
type model struct {
	stacks map[catalog.Ref][]modelLayer
	joined map[string]bool // groups that have joined a rollout
}

type modelLayer struct {
	image     string
	rollout   string // empty for a push
	staged    bool   // a push that only headquarters shows
	unchanged bool   // all groups of the rollout showed the image already
}

// apply applies a change that the machine has accepted.
func (m model) apply(c *catalogv1.Change) {
	add := func(repository, tag string, l modelLayer) {
		ref := catalog.Ref{Repository: repository, Tag: tag}
		m.stacks[ref] = append(m.stacks[ref], l)
	}
	r := c.GetStartRollout().GetRollout()
	for i, it := range slices.Concat(r.GetItems(), r.GetUnchanged()) {
		add(it.Repository, it.Tag, modelLayer{image: it.Target.Digest, rollout: r.Id, unchanged: i >= len(r.Items)})
	}
	if p := c.GetPublish(); p != nil {
		add(p.Repository, p.Tag, modelLayer{image: p.Target.Digest, staged: p.Repository == "staged"})
	}
	if u := c.GetUnpublish(); u != nil {
		add(u.Repository, u.Tag, modelLayer{})
	}
	for _, j := range c.GetObserveRollout().GetJoined() {
		m.joined[j.Group] = true
	}
}

// shows returns the image of the top layer that names a group. If an exception from DESIGN.md applies, it returns
// each image that the group may show. had is what the group showed before the last change.
func (m model) shows(snap *catalog.Snapshot, ref catalog.Ref, group, had string) (images []string) {
	stack := m.stacks[ref]
	for i, l := range slices.Backward(stack) {
		r := snap.Rollout(l.rollout)
		alias := r != nil && len(r.Items) == 0
		switch {
		case !l.names(r, group):
		case alias, l.unchanged && r.Undone == nil && !slices.Contains(workGroups, group): // exceptions 1 and 2
			images = append(images, l.image)
		case r.GetUndone() != nil: // The layer is removed, but a shared one may take its place: exception 1.
			if slices.ContainsFunc(stack[:i], func(x modelLayer) bool {
				user := snap.Rollout(x.rollout)
				return x.unchanged && x.image == l.image && user.Undone == nil && x.names(user, group)
			}) {
				images = append(images, l.image)
			}
		case r != nil && groupOf(r, group) == nil && m.joined[group]: // exception 3
			images = append(images, l.image)
		case slices.ContainsFunc(r.GetItems(), func(it *catalogv1.RolloutItem) bool { return it.Replaced && it.Tag == ref.Tag }):
			return append(images, l.image, had) // exception 4
		default:
			return append(images, l.image)
		}
	}
	return append(images, "")
}

// names reports whether a layer names a group, or did so until its rollout was rolled back.
func (l modelLayer) names(r *catalogv1.Rollout, group string) bool {
	switch g := groupOf(r, group); {
	case r == nil:
		return !l.staged || group == "hq"
	case g != nil:
		return g.Attempts > 0 || len(r.Items) == 0
	}
	isBase := r.Settled && r.Plan.AllGroups && (r.Phase == catalog.RolloutSucceeded || len(r.Items) == 0)
	return isBase && slices.ContainsFunc(r.Groups, func(g *catalogv1.RolloutGroup) bool { return l.names(r, g.Group) })
}

// TestModel_Long compares what each group shows with the model, after every change of some random workloads.
func TestModel_Long(t *testing.T) {
	t.Parallel()
	groups := slices.Concat(workGroups, []string{lateGroup, "hq/never-in-a-plan"})
	seen := map[string]int{}
	seeds := *modelSeeds
	if testing.Short() {
		seeds = min(seeds, 25)
	}
	for seed := *modelFirst; seed < *modelFirst+seeds; seed++ {
		w, m := newWorkload(seed), headquarters(catalog.FeatureLevel)
		want := model{stacks: map[catalog.Ref][]modelLayer{}, joined: map[string]bool{}}
		var history []string
		fail := func(format string, args ...any) {
			t.Fatalf("seed %d: %s\n%s", seed, fmt.Sprintf(format, args...), strings.Join(history, "\n"))
		}
		for range 120 {
			before := m.Snapshot()
			cmd := w.next(before)
			if m.Apply(cmd)[0].Err != nil {
				continue
			}
			c, snap := cmd.Changes[0], m.Snapshot()
			history = append(history, summary(c))
			want.apply(c)
			for _, ref := range workRefs {
				was, _ := before.Get(ref)
				rec, _ := snap.Get(ref)
				for _, g := range groups {
					if got, want := catalog.ShownBy(rec, g), want.shows(snap, ref, g, catalog.ShownBy(was, g)); !slices.Contains(want, got) {
						fail("%s shows %s=%s, want %s", g, ref.Tag, short(got), short(want[0]))
					}
				}
			}
			if c.GetSteerRollout().GetVerb() == catalog.SteerRollback {
				along, other := wentAlong(before, snap, snap.Rollout(c.GetSteerRollout().Id))
				if other != "" {
					fail("%s went back, too, and is another release", other)
				}
				seen["repetition that went back"] += along
			}
		}
		for _, r := range m.Snapshot().Rollouts() {
			seen[r.Phase]++
			for _, it := range r.Items {
				seen[it.Cover.GetKind().String()]++
				seen[fmt.Sprint("replaced ", it.Replaced)]++
			}
		}
	}
	for _, what := range []string{catalog.RolloutSucceeded, catalog.RolloutAborted, catalog.RolloutFailed, catalog.RolloutRolledBack,
		"KIND_TAKEOVER", "KIND_FOLLOW_UP", "KIND_SHARED", "replaced true", "repetition that went back"} {
		if seen[what] == 0 && seeds >= 100 {
			t.Errorf("the workloads had no %s: %v", what, seen)
		}
	}
}

// wentAlong counts the repetitions that went back together with a rollout. other is the ID of a rollout that went
// back although it has other images, or a group that the first one does not have.
func wentAlong(before, after *catalog.Snapshot, r *catalogv1.Rollout) (n int, other string) {
	images := func(r *catalogv1.Rollout) (out []string) {
		for _, it := range slices.Concat(r.Items, r.Unchanged) {
			out = append(out, it.Tag+it.Target.Digest)
		}
		return slices.Sorted(slices.Values(out))
	}
	for _, x := range after.Rollouts() {
		if x.Id == r.Id || x.Undone == nil || before.Rollout(x.Id).Undone != nil || len(x.Items) == 0 {
			continue
		}
		if !slices.Equal(images(x), images(r)) ||
			slices.ContainsFunc(x.Groups, func(g *catalogv1.RolloutGroup) bool { return groupOf(r, g.Group) == nil }) {
			return n, x.Id
		}
		n++
	}
	return n, ""
}
