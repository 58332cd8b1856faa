package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// A group can join the fabric while a rollout runs, or after it has succeeded. The leader of headquarters reports
// such a group together with the wave to which it belongs. addJoinedGroups adds it to the rollout. If that wave has
// already given the release to its groups, releaseToLateGroups gives it to the new group, too. Both are methods of
// currentRules, so that older feature levels can override them.

// TakesIn reports whether a rollout accepts new groups that join the fabric. It does while it moves forward
// and is not paused, and after its success for as long as it can be rolled back (until it settles).
func TakesIn(r *catalogv1.Rollout) bool {
	switch r.GetPhase() {
	case RolloutPaused, RolloutRollingBack:
		return false
	case RolloutSucceeded:
		return !r.GetSettled()
	}
	return !Ended(r)
}

// addJoinedGroups adds new groups to a rollout, as if its plan had always had them. It ignores the groups that
// are invalid, or that the plan can't take.
func (currentRules) addJoinedGroups(e *edit, r *catalogv1.Rollout, joined []*catalogv1.JoinedGroup) {
	if !TakesIn(r) {
		return
	}
	for _, newcomer := range joined {
		isValid := int(newcomer.GetWave()) < len(r.Waves) && validateGroupPath(newcomer.GetGroup()) == nil
		if !isValid || !canAddGroup(r, newcomer) {
			continue
		}

		insertRolloutGroup(r, e.initialGroupState(r, newcomer))
		e.addStep(r, &catalogv1.RolloutStep{
			Actor:  fanoutActor,
			Kind:   catalogv1.RolloutStep_KIND_JOINED,
			Joined: newcomer.Group,
			What:   storedtext.New("group-joined", "joined: %s: wave %s", newcomer.Group, r.Plan.Waves[newcomer.Wave].Name),
		})
	}
}

// initialGroupState returns the state in which a new group begins to take part in a rollout.
func (e *edit) initialGroupState(r *catalogv1.Rollout, newcomer *catalogv1.JoinedGroup) *catalogv1.RolloutGroup {
	group := &catalogv1.RolloutGroup{Group: newcomer.Group, Wave: newcomer.Wave, Phase: GroupPending, Since: e.now()}
	if r.Waves[newcomer.Wave].Opened != nil {
		group.Phase = GroupStaging
	}

	// Before has the digest to which the group returns in a rollback, for each ref of the rollout.
	for _, it := range r.Items {
		withoutRollout := e.recordBelow(r, it)
		group.Before = append(group.Before, servedDigest(withoutRollout, newcomer.Group))
	}
	return group
}

// insertRolloutGroup inserts a group into the plan of its wave, and into r.Groups. Both keep the same order: by
// wave, and then by path.
func insertRolloutGroup(r *catalogv1.Rollout, group *catalogv1.RolloutGroup) {
	wave := r.Plan.Waves[group.Wave]
	indexInWave, _ := slices.BinarySearch(wave.Groups, group.Group)
	wave.Groups = slices.Insert(wave.Groups, indexInWave, group.Group)

	inEarlierWaves := 0
	for _, earlier := range r.Plan.Waves[:group.Wave] {
		inEarlierWaves += len(earlier.Groups)
	}
	r.Groups = slices.Insert(r.Groups, inEarlierWaves+indexInWave, group)
}

// canAddGroup reports whether a group is not in a rollout yet, and the rollout stays within its limits with
// it.
func canAddGroup(r *catalogv1.Rollout, j *catalogv1.JoinedGroup) bool {
	pathBytes := len(j.Group)
	for _, g := range r.Groups {
		if g.Group == j.Group {
			return false
		}
		pathBytes += len(g.Group)
	}

	groupCount := len(r.Groups) + 1
	digestsInBefore := groupCount * len(r.Items)
	return groupCount <= maxPlanGroups && pathBytes <= maxPlanPaths && digestsInBefore <= maxBefore
}

// releaseToLateGroups gives the release to the groups that have joined, or have come back, after their wave had
// finished releasing.
func (currentRules) releaseToLateGroups(a *advancer) {
	if !TakesIn(a.rollout) {
		return
	}
	if !a.mayStartGroups() && !Ended(a.rollout) {
		return
	}

	for _, g := range a.rollout.Groups {
		if !awaitsRelease(g) || !a.hasFinishedReleasing(g.Wave) {
			continue
		}

		// If a later rollout has taken over one of the refs, it must reach the group first. A rollout that has
		// ended no longer waits for that.
		if otherID := a.waitsFor[g.Group]; otherID != "" && !Ended(a.rollout) {
			a.setGroupState(g, g.Phase, waitsForRolloutReason(otherID))
			continue
		}
		a.addToRelease(g)
		a.setGroupState(g, GroupRunning, nil /* reason */)
	}
}

// hasFinishedReleasing reports whether a wave is past the time in which it gives the release to its groups.
// Until then, runWave treats a new group like all others.
func (a *advancer) hasFinishedReleasing(wave uint32) bool {
	w := a.rollout.Waves[wave]
	if w.Opened == nil {
		return false
	}
	if w.Phase == WaveRunning || w.Phase == WaveAwaitingWindow {
		return false
	}
	// A wave is also open while its gates measure the state before the release.
	return !a.isMeasuringBaselines(w, a.rollout.Plan.Waves[wave])
}
