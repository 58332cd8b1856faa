package rollout

import (
	"maps"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
)

// waveFor returns the wave of a rollout for a group that joined; -1: it has none. The policy may be newer than the
// rollout, or an older version may have started it.
func waveFor(snap *catalog.Snapshot, r *catalogv1.Rollout, g plan.Group) int {
	if snap.Withholds(r.GetPlan(), r.GetItems()) != nil {
		return -1
	}
	return plan.WaveFor(r.GetPlan(), g)
}

// LeavesOut reports whether a rollout that did not fail has no wave for a group, also not if the group joined later.
func LeavesOut(snap *catalog.Snapshot, r *catalogv1.Rollout, group string, labels map[string]string) bool {
	if r == nil || catalog.Ended(r) && r.GetPhase() != catalog.RolloutSucceeded ||
		slices.ContainsFunc(r.GetGroups(), func(g *catalogv1.RolloutGroup) bool { return g.GetGroup() == group }) {
		return false
	}
	return waveFor(snap, r, plan.Group{Path: group, Labels: labels}) < 0
}

// joinedGroups returns the groups that joined since a rollout started and that belong to one of its waves.
func (o *observer) joinedGroups(r *catalogv1.Rollout) (out []*catalogv1.JoinedGroup) {
	if !catalog.TakesIn(r) {
		return nil
	}
	inRollout := map[string]bool{}
	for _, g := range r.GetGroups() {
		inRollout[g.GetGroup()] = true
	}
	for _, path := range slices.Sorted(maps.Keys(o.groups)) {
		g := plan.Group{Path: path, Labels: Labels(o.snap, o.groups[path])}
		if wave := waveFor(o.snap, r, g); wave >= 0 && !inRollout[path] && !o.needsHotfixFirst(r, g) {
			out = append(out, &catalogv1.JoinedGroup{Group: path, Wave: uint32(wave)})
		}
	}
	return out
}

// needsHotfixFirst reports whether a new group must first get a hotfix of this rollout. Otherwise it would get the images
// that are being replaced. The catalog keeps that order itself if this rollout runs and the hotfix has the group.
func (o *observer) needsHotfixFirst(r *catalogv1.Rollout, g plan.Group) bool {
	return slices.ContainsFunc(hotfixes(o.snap, r), func(hotfix *catalogv1.Rollout) bool {
		isMember, reaches := willReach(o.snap, hotfix, g)
		return reaches && (!isMember || catalog.Ended(r))
	})
}

// hotfixes returns the running rollouts that took over refs of another one. A rollout that started after the end of r
// is just the next release. Until its wave comes, a new group needs the images of r, like the groups around it.
func hotfixes(snap *catalog.Snapshot, r *catalogv1.Rollout) (out []*catalogv1.Rollout) {
	seen := map[string]bool{"": true}
	for _, it := range r.GetItems() {
		if it.GetCover().GetKind() == catalogv1.Cover_KIND_FOLLOW_UP {
			continue
		}
		if id := it.GetSupersededBy(); !seen[id] && !it.GetReplaced() {
			seen[id] = true
			if hotfix := snap.Rollout(id); hotfix != nil && !catalog.Ended(hotfix) {
				out = append(out, hotfix)
			}
		}
	}
	return out
}

// willReach reports whether a group is in a rollout, and whether the rollout will still release to it. A group that
// is not in it may join it soon.
func willReach(snap *catalog.Snapshot, r *catalogv1.Rollout, g plan.Group) (isMember, reaches bool) {
	if slices.ContainsFunc(r.GetGroups(), func(x *catalogv1.RolloutGroup) bool { return x.GetGroup() == g.Path }) {
		return true, catalog.Unreached(r)[g.Path]
	}
	return false, waveFor(snap, r, g) >= 0
}

// blockingHotfix returns the rollout for which a group waits although its wave of r is open, or nil if there is none. waiting
// has the rollouts that wait for r, because covers can form a cycle.
func blockingHotfix(snap *catalog.Snapshot, r *catalogv1.Rollout, g plan.Group, waiting ...string) *catalogv1.Rollout {
	wave := waveFor(snap, r, g)
	for _, x := range r.GetGroups() {
		if x.GetGroup() == g.Path {
			wave = int(x.GetWave())
		}
	}
	if !catalog.TakesIn(r) || wave < 0 || wave >= len(r.GetWaves()) || r.GetWaves()[wave].GetOpened() == nil {
		return nil
	}
	for _, hotfix := range hotfixes(snap, r) {
		if _, reaches := willReach(snap, hotfix, g); !reaches || slices.Contains(waiting, hotfix.GetId()) {
			continue
		}
		if first := blockingHotfix(snap, hotfix, g, append(waiting, r.GetId())...); first != nil {
			return first
		}
		return hotfix
	}
	return nil
}
