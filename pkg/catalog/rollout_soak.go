package catalog

import (
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// A soak is the time for which a wave watches the release before the next wave begins.
//
// In a wave that awaits health, each group has its own soak. A group's soak advances while the release is
// healthy there, regardless of the other groups. It restarts if the group loses a pod. The wave has finished
// its soak when all groups that run the release have finished theirs.

// maxSoakRestarts is the maximum number of times that a group's soak may restart. Without this limit, a
// release that loses a pod now and then would neither pass nor fail.
const maxSoakRestarts = 2

// isHealthyTester reports whether a group tests the release successfully: the rollout no longer waits for its
// delivery, and the release is healthy there. Such a group is in the phase "offline" if one of its sites is
// missing.
func isHealthyTester(g *catalogv1.RolloutGroup) bool {
	return isSucceededOrOffline(g) && g.GetRunning().GetState() == running.Healthy
}

// addGroupSoaks adds elapsed time to the soaks of the healthy groups in the current wave. observed contains
// the observed state of the groups, by path.
func addGroupSoaks(r *catalogv1.Rollout, elapsed time.Duration, observed map[string]*catalogv1.ObservedGroup) {
	if isRollingBack(r) {
		return
	}
	for g := range groupsOf(r, r.Wave) {
		if !running.SoaksByGroup(r, g) || !isHealthyTester(g) {
			continue
		}
		remaining := running.SoakLeft(r, g)
		if remaining <= 0 {
			continue
		}

		// Without a confirmation, hold back the last nanosecond, so that the soak stays unfinished.
		if !confirmsSoak(g, observed[g.Group]) {
			remaining -= time.Nanosecond
		}
		g.Soaked = addElapsed(g.Soaked, min(elapsed, remaining))
	}
}

// confirmsSoak reports whether an observation allows a group's soak to end. The group must have answered a request
// that was sent after its soak time, must be healthy, and must have lost no pod.
func confirmsSoak(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) bool {
	return o.GetConfirmed() && o.GetRunning().GetState() == running.Healthy && !hasNewLoss(g, o)
}

// hasNewLoss reports whether an observation reports the loss of a pod that the rollout has not recorded yet.
func hasNewLoss(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) bool {
	return o.GetRunning().GetLastLoss().AsTime().After(g.LastLoss.AsTime())
}

// observeSoak applies an observation to a group that has its own soak. It reports whether that has failed the
// group.
func (a *advancer) observeSoak(group *catalogv1.RolloutGroup, observed *catalogv1.ObservedGroup) (hasFailed bool) {
	if !running.SoaksByGroup(a.rollout, group) || !a.isInOpenWave(group) {
		return false
	}

	wave := a.rollout.Waves[group.Wave]
	a.noteTestedItems(wave, observed.Tested)
	a.keepUpWhileAway(group, wave)

	if !hasNewLoss(group, observed) {
		return false
	}
	group.LastLoss = observed.Running.LastLoss
	if !a.isInMidSoak(group) {
		return false
	}
	return a.restartSoak(group, observed.Running.Reason)
}

// noteTestedItems records in a wave which of the rollout's images have been healthy in one of its groups. Both
// itemIndexes and the sorted list wave.Tested contain indexes of Rollout.Items.
func (a *advancer) noteTestedItems(wave *catalogv1.RolloutWave, itemIndexes []uint32) {
	for _, index := range itemIndexes {
		at, known := slices.BinarySearch(wave.Tested, index)
		if !known && int(index) < len(a.rollout.Items) {
			wave.Tested = slices.Insert(wave.Tested, at, index)
		}
	}
}

// keepUpWhileAway lets the soak of a group that is offline or frozen keep up with the soak of its wave. Among
// hundreds of groups, one is always returning from an outage. If each of them had to begin at zero, the wave would
// never end.
func (a *advancer) keepUpWhileAway(group *catalogv1.RolloutGroup, wave *catalogv1.RolloutWave) {
	if wave.Phase != WaveSoaking || !a.isAway(group) {
		return
	}
	if isHealthyTester(group) {
		return // Its soak advances by itself.
	}

	// The last nanosecond needs the group's confirmation, as in addGroupSoaks. Otherwise a canary that falls silent
	// would finish its soak, and the pods that it has lost meanwhile would not count.
	soaked := wave.Soaked.AsDuration()
	if a.machine.level >= feature.ConfirmedSoaks {
		wholeSoak := a.rollout.Plan.Waves[group.Wave].Soak.AsDuration()
		soaked = min(soaked, wholeSoak-time.Nanosecond)
	}
	if group.Soaked.AsDuration() < soaked {
		group.Soaked = durationpb.New(soaked)
	}
}

// isInMidSoak reports whether a group still takes part in its wave, and has begun but not finished its soak.
func (a *advancer) isInMidSoak(group *catalogv1.RolloutGroup) bool {
	if group.Phase == GroupFailed || group.Phase == GroupSkipped {
		return false
	}
	return group.Soaked.AsDuration() != 0 && running.SoakLeft(a.rollout, group) > 0
}

// restartSoak restarts the soak of a group that has lost a pod. After too many restarts, it fails the group.
func (a *advancer) restartSoak(group *catalogv1.RolloutGroup, reason string) (hasFailed bool) {
	group.Soaked = nil
	// A pause can be of any length, so the losses in it do not count against the limit.
	if !a.hasContinuousChecks() || a.rollout.Phase != RolloutPaused {
		group.SoakRestarts++
	}

	why := storedtext.Quote(reason)
	if group.SoakRestarts > maxSoakRestarts {
		what := storedtext.New("soak-losses", "lost pods %s times during its soak", group.SoakRestarts)
		a.failGroup(group, storedtext.Colon(what, why))
		return true
	}
	what := storedtext.New("soak-restarts", "%s: lost a pod, so its soak begins again", group.Group)
	a.warn(a.rollout, storedtext.About(group.Group, storedtext.Colon(what, why)))
	return false
}

// staysSucceeded reports whether a group counts as succeeded although the release is starting there again.
// That requires that the group's soak is over, and that the release is healthy in some group of the same wave.
// The group can still fail later.
func (a *advancer) staysSucceeded(g *catalogv1.RolloutGroup) bool {
	hasSoaked := g.Soaked.AsDuration() > 0 && running.SoakLeft(a.rollout, g) <= 0
	if !hasSoaked || g.Running.GetState() != running.Starting {
		return false
	}
	isHealthyInWave := func(other *catalogv1.RolloutGroup) bool { return other.Wave == g.Wave && isHealthyTester(other) }
	return slices.ContainsFunc(a.rollout.Groups, isHealthyInWave)
}

// takeShortestSoak sets the soak of the open wave to the shortest soak of its groups. If no group runs the
// release, the wave keeps its own time.
func (a *advancer) takeShortestSoak(w *catalogv1.RolloutWave) {
	if !w.SoaksByGroup || w.Phase != WaveSoaking {
		return
	}

	var soaks []time.Duration
	for g := range a.groupsOf(a.rollout.Wave) {
		if isHealthyTester(g) || g.Phase == GroupRunning {
			soaks = append(soaks, g.Soaked.AsDuration())
		}
	}
	if len(soaks) > 0 {
		w.Soaked = durationpb.New(slices.Min(soaks))
	}
}

// groupsNotRunningRelease returns the groups of the open wave that have succeeded without running the release.
// It returns nil if another group of the wave tests the release, or may still do so.
func (a *advancer) groupsNotRunningRelease() (unused []*catalogv1.RolloutGroup) {
	for g := range a.groupsOf(a.rollout.Wave) {
		switch {
		case isHealthyTester(g):
			return nil
		case g.Phase == GroupSucceeded && g.Running.GetState() == running.Unused:
			unused = append(unused, g)
		case g.Phase == GroupSucceeded, g.Phase == GroupOffline, g.Phase == GroupFailed, g.Phase == GroupSkipped:
			// The rollout no longer waits for this group.
		default:
			// The group may still test the release.
			return nil
		}
	}
	return unused
}
