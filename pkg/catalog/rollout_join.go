package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// TakesIn reports whether a rollout accepts new groups that join the fabric. It does while it moves forward,
// and after its success until it settles.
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
	for _, j := range joined {
		if !TakesIn(r) || int(j.GetWave()) >= len(r.Waves) || validateGroupPath(j.GetGroup()) != nil || !canAddGroup(r, j) {
			continue
		}
		w := r.Plan.Waves[j.Wave]
		before := 0
		for _, earlier := range r.Plan.Waves[:j.Wave] {
			before += len(earlier.Groups)
		}
		at, _ := slices.BinarySearch(w.Groups, j.Group)
		g := &catalogv1.RolloutGroup{Group: j.Group, Wave: j.Wave, Phase: GroupPending, Since: e.now()}
		if r.Waves[j.Wave].Opened != nil {
			g.Phase = GroupStaging
		}
		for _, it := range r.Items {
			g.Before = append(g.Before, servedDigest(e.recordBelow(r, it), j.Group))
		}
		w.Groups = slices.Insert(w.Groups, at, j.Group)
		r.Groups = slices.Insert(r.Groups, before+at, g)
		e.addStep(r, &catalogv1.RolloutStep{
			Actor:  fanoutActor,
			Kind:   catalogv1.RolloutStep_KIND_JOINED,
			Joined: j.Group,
			What:   storedtext.New("group-joined", "joined: %s: wave %s", j.Group, w.Name),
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
// While the rollout runs, such a group must first wait for any rollout that covers one of the refs, like all
// other groups.
func (currentRules) releaseToLateGroups(a *advancer) {
	if !TakesIn(a.rollout) {
		return
	}
	for _, g := range a.rollout.Groups {
		w := a.rollout.Waves[g.Wave]
		past := w.Opened != nil && w.Phase != WaveRunning && w.Phase != WaveAwaitingWindow &&
			!a.isMeasuringBaselines(w, a.rollout.Plan.Waves[g.Wave])
		if !past || !slices.Contains([]string{GroupPending, GroupStaging, GroupStaged}, g.Phase) {
			continue
		}
		if first := a.waitsFor[g.Group]; first != "" && !Ended(a.rollout) {
			a.setGroupState(g, g.Phase, waitsForRolloutReason(first))
			continue
		}
		a.addToRelease(g)
		a.setGroupState(g, GroupRunning, nil)
	}
}
