package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// A group can join the fabric while a rollout runs, or after it has succeeded. The leader of headquarters reports
// such a group together with the wave to which it belongs. addJoinedGroups adds it to the rollout. If that wave has
// already given the release to its groups, releaseToLateGroups gives it to the new group, too.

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
	for _, newcomer := range joined {
		if !TakesIn(r) || int(newcomer.GetWave()) >= len(r.Waves) {
			continue
		}
		if validateGroupPath(newcomer.GetGroup()) != nil || !canAddGroup(r, newcomer) {
			continue
		}

		group := &catalogv1.RolloutGroup{Group: newcomer.Group, Wave: newcomer.Wave, Phase: GroupPending, Since: e.now()}
		if r.Waves[newcomer.Wave].Opened != nil {
			group.Phase = GroupStaging
		}
		// Before has the digests to which the group returns in a rollback: those that it would serve without
		// this rollout.
		for _, it := range r.Items {
			group.Before = append(group.Before, servedDigest(e.recordBelow(r, it), newcomer.Group))
		}

		// The groups of a rollout are ordered by wave and then by path, like the groups of its plan.
		wave := r.Plan.Waves[newcomer.Wave]
		inEarlierWaves := 0
		for _, earlier := range r.Plan.Waves[:newcomer.Wave] {
			inEarlierWaves += len(earlier.Groups)
		}
		indexInWave, _ := slices.BinarySearch(wave.Groups, newcomer.Group)
		wave.Groups = slices.Insert(wave.Groups, indexInWave, newcomer.Group)
		r.Groups = slices.Insert(r.Groups, inEarlierWaves+indexInWave, group)

		e.addStep(r, &catalogv1.RolloutStep{
			Actor:  fanoutActor,
			Kind:   catalogv1.RolloutStep_KIND_JOINED,
			Joined: newcomer.Group,
			What:   storedtext.New("group-joined", "joined: %s: wave %s", newcomer.Group, wave.Name),
		})
	}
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

	n := len(r.Groups) + 1
	return n <= maxPlanGroups && pathBytes <= maxPlanPaths && n*len(r.Items) <= maxBefore
}

// releaseToLateGroups gives the release to the groups that joined after their wave had finished releasing.
// If a later rollout has taken over one of the refs, that rollout must reach the group first, as for all other
// groups. This applies only while this rollout runs.
func (currentRules) releaseToLateGroups(a *advancer) {
	if !TakesIn(a.rollout) {
		return
	}

	for _, g := range a.rollout.Groups {
		w := a.rollout.Waves[g.Wave]
		if w.Opened == nil || !awaitsRelease(g) {
			continue
		}
		isWaveReleasing := w.Phase == WaveRunning || w.Phase == WaveAwaitingWindow ||
			a.isMeasuringBaselines(w, a.rollout.Plan.Waves[g.Wave])
		if isWaveReleasing {
			continue // runWave gives this group the release.
		}

		if otherID := a.waitsFor[g.Group]; otherID != "" && !Ended(a.rollout) {
			a.setGroupState(g, g.Phase, waitsForRolloutReason(otherID))
			continue
		}
		a.addToRelease(g)
		a.setGroupState(g, GroupRunning, nil /* reason */)
	}
}
