package rollout

import (
	"maps"
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
)

// A group can join the fabric after a rollout has started. The rollout then adds the group to the wave that
// selects it. It accepts new groups (catalog.TakesIn) while it moves forward, and after its success until its
// result is final.
//
// A hotfix is a later rollout that takes over some refs of a running one. For example, a rollout releases
// web:live and api:live, and a hotfix replaces only web:live. A group must get the hotfix first, so that it
// never serves the image that the hotfix corrects.

// waveFor returns the index of the wave for a joining group, or -1 if no wave selects the group.
//
// It also returns -1 if a policy withholds the release from joining groups. That can happen if the policy is
// newer than the rollout, or if an older version of fanout started the rollout.
func waveFor(snap *catalog.Snapshot, r *catalogv1.Rollout, g plan.Group) int {
	if snap.Withholds(r.GetPlan(), r.GetItems()) != nil {
		return -1
	}
	return plan.WaveFor(r.GetPlan(), g)
}

// findGroup returns the state of a group in a rollout, or nil if the group is not part of the rollout.
func findGroup(r *catalogv1.Rollout, path string) *catalogv1.RolloutGroup {
	for _, g := range r.GetGroups() {
		if g.GetGroup() == path {
			return g
		}
	}
	return nil
}

// LeavesOut reports whether a rollout excludes a group: the group is not part of the rollout, and no wave
// would take it if it joined. LeavesOut returns false if r is nil, or if r has ended without success.
func LeavesOut(snap *catalog.Snapshot, r *catalogv1.Rollout, group string, labels map[string]string) bool {
	if r == nil {
		return false
	}
	if catalog.Ended(r) && r.GetPhase() != catalog.RolloutSucceeded {
		return false
	}
	if findGroup(r, group) != nil {
		return false
	}
	return waveFor(snap, r, plan.Group{Path: group, Labels: labels}) < 0
}

// joinedGroups returns the groups that have joined since a rollout started, and that belong to one of its
// waves.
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
		wave := waveFor(o.snap, r, g)
		if wave >= 0 && !inRollout[path] && !o.needsHotfixFirst(r, g) {
			out = append(out, &catalogv1.JoinedGroup{Group: path, Wave: uint32(wave)})
		}
	}
	return out
}

// needsHotfixFirst reports whether a new group must get a hotfix of r before it is added to r. Otherwise it
// would get the images that the hotfix replaces.
func (o *observer) needsHotfixFirst(r *catalogv1.Rollout, g plan.Group) bool {
	for _, hotfix := range hotfixes(o.snap, r) {
		// While r runs, the catalog itself keeps the order for the groups that the hotfix already has.
		if !catalog.Ended(r) && findGroup(hotfix, g.Path) != nil {
			continue
		}
		if willReach(o.snap, hotfix, g) {
			return true
		}
	}
	return false
}

// hotfixes returns the running rollouts that have taken over refs of r.
//
// A rollout that started after r had ended is not a hotfix, but the next release. It is left out, because a
// new group needs the images of r until its wave in the next release opens.
func hotfixes(snap *catalog.Snapshot, r *catalogv1.Rollout) (out []*catalogv1.Rollout) {
	seen := map[string]bool{}
	for _, it := range r.GetItems() {
		id := it.GetSupersededBy() // the rollout that has taken over this ref, if any
		if id == "" || seen[id] {
			continue
		}
		if it.GetCover().GetKind() == catalogv1.Cover_KIND_FOLLOW_UP {
			continue // The other rollout started after r had ended.
		}
		if it.GetReplaced() {
			continue // The image of the other rollout has already become the record's own.
		}

		seen[id] = true
		if hotfix := snap.Rollout(id); hotfix != nil && !catalog.Ended(hotfix) {
			out = append(out, hotfix)
		}
	}
	return out
}

// willReach reports whether a rollout will still release to a group. It can also reach a group that is not part
// of it, since the group may be added soon.
func willReach(snap *catalog.Snapshot, r *catalogv1.Rollout, g plan.Group) bool {
	if findGroup(r, g.Path) != nil {
		return catalog.Unreached(r)[g.Path]
	}
	return waveFor(snap, r, g) >= 0
}

// isWaveOpenFor reports whether a group's wave in a rollout has opened. For a group that is not part of the
// rollout, that is the wave that it would join.
func isWaveOpenFor(snap *catalog.Snapshot, r *catalogv1.Rollout, g plan.Group) bool {
	wave := waveFor(snap, r, g)
	if member := findGroup(r, g.Path); member != nil {
		wave = int(member.GetWave())
	}
	return wave >= 0 && wave < len(r.GetWaves()) && r.GetWaves()[wave].GetOpened() != nil
}

// blockingHotfix returns the hotfix for which a group waits although its wave in r is open, or nil if there is
// none. That hotfix may wait for another one in turn. blockingHotfix then returns the one that must go first.
//
// visited lists the IDs of the rollouts that the recursion has passed. They are skipped, because rollouts can
// take over each other's refs in a cycle.
func blockingHotfix(snap *catalog.Snapshot, r *catalogv1.Rollout, g plan.Group, visited ...string) *catalogv1.Rollout {
	if !catalog.TakesIn(r) || !isWaveOpenFor(snap, r, g) {
		return nil
	}

	for _, hotfix := range hotfixes(snap, r) {
		if !willReach(snap, hotfix, g) || slices.Contains(visited, hotfix.GetId()) {
			continue
		}
		if first := blockingHotfix(snap, hotfix, g, append(visited, r.GetId())...); first != nil {
			return first
		}
		return hotfix
	}
	return nil
}
