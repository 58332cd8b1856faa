package running

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// These phases are copies of constants in package catalog, which can't be imported because it imports this
// package.
const phaseRunning, phaseSucceeded = "running", "succeeded"

// SoakIsStopped reports whether the clock of the current wave's soak is stopped. A wave is a set of groups that
// get a release together, and its soak is the time that the rollout then waits before the next wave.
//
// One group of the wave is enough to stop the clock. If each group has its own soak, the soaks of the other
// groups continue meanwhile.
func SoakIsStopped(r *catalogv1.Rollout) bool {
	for _, g := range r.GetGroups() {
		isInCurrentWave := g.GetWave() == r.GetWave()
		if isInCurrentWave && stopsSoak(r, g) {
			return true
		}
	}
	return false
}

// stopsSoak reports whether a group stops the clock of its wave's soak.
func stopsSoak(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	if g.GetAwaited() {
		return true // The group can't get the release now, and the wave waits for it.
	}
	// In a wave that awaits health, a group keeps the phase "running" until the release is healthy there.
	return AwaitsHealth(r, g) && g.GetPhase() == phaseRunning
}

// AwaitsHealth reports whether the wave of a group waits until the release is healthy in that group.
func AwaitsHealth(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	waves := r.GetPlan().GetWaves() // The plan has the settings of each wave.
	return int(g.GetWave()) < len(waves) && waves[g.GetWave()].GetAwaitHealthy()
}

// SoaksByGroup reports whether a group has its own soak time, instead of sharing the soak time of its wave.
func SoaksByGroup(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	waves := r.GetWaves() // The rollout itself has the progress of each wave.
	return int(g.GetWave()) < len(waves) && waves[g.GetWave()].GetSoaksByGroup()
}

// SoakLeft returns how much longer a group must be healthy. The result is zero or negative when its soak is
// complete.
func SoakLeft(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) time.Duration {
	soaked := r.GetWaves()[g.GetWave()].GetSoaked()
	if SoaksByGroup(r, g) {
		soaked = g.GetSoaked()
	}
	return r.GetPlan().GetWaves()[g.GetWave()].GetSoak().AsDuration() - soaked.AsDuration()
}

// Untested returns the refs of a rollout that have passed the first wave that awaits health, although no group
// of that wave ran them.
func Untested(r *catalogv1.Rollout) (refs []string) {
	wave := firstHealthWave(r)
	if wave == nil || wave.Phase != phaseSucceeded {
		return nil
	}

	// An item is one ref of the rollout.
	for i, item := range r.Items {
		isTakenOver := item.SupersededBy != "" // by a later rollout
		isTested := slices.Contains(wave.Tested, uint32(i))
		if !isTakenOver && !isTested {
			refs = append(refs, item.Repository+":"+item.Tag)
		}
	}
	return refs
}

// firstHealthWave returns the first opened wave that awaits health, or nil if there is none. Only such a wave
// records which items it has tested.
func firstHealthWave(r *catalogv1.Rollout) *catalogv1.RolloutWave {
	for _, wave := range r.GetWaves() {
		if wave.GetSoaksByGroup() { // The catalog sets this when a wave that awaits health opens.
			return wave
		}
	}
	return nil
}
