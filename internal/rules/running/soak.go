package running

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// These phases are copies of constants in package catalog, which can't be imported because it imports this
// package.
const phaseRunning, phaseSucceeded = "running", "succeeded"

// SoakIsStopped reports whether the clock of the current wave's soak is stopped. The soak is the time that a
// rollout waits after a wave.
//
// The clock stops if the wave waits for a group that can't get the release now, or if the wave awaits health
// and one of its groups is not healthy now. If each group has its own soak, the soaks of the other groups
// continue meanwhile.
func SoakIsStopped(r *catalogv1.Rollout) bool {
	return slices.ContainsFunc(r.GetGroups(), func(g *catalogv1.RolloutGroup) bool {
		// In a wave that awaits health, a group keeps the phase "running" until the release is healthy there.
		notHealthy := AwaitsHealth(r, g) && g.GetPhase() == phaseRunning
		// GetAwaited is true if the wave waits for the group although the group can't get the release now.
		stopsSoak := g.GetAwaited() || notHealthy
		return g.GetWave() == r.GetWave() && stopsSoak
	})
}

// AwaitsHealth reports whether the wave of a group waits until the release is healthy in that group.
func AwaitsHealth(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	waves := r.GetPlan().GetWaves()
	return int(g.GetWave()) < len(waves) && waves[g.GetWave()].GetAwaitHealthy()
}

// SoaksByGroup reports whether a group has its own soak time, instead of sharing the soak time of its wave.
func SoaksByGroup(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	waves := r.GetWaves()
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
	// Find the first wave that awaits health. Only such a wave has SoaksByGroup set, and records what it has
	// tested.
	first := slices.IndexFunc(r.GetWaves(), (*catalogv1.RolloutWave).GetSoaksByGroup)
	if first < 0 || r.Waves[first].Phase != phaseSucceeded {
		return nil
	}

	// An item is one ref of the rollout, and Tested holds indexes of items. An item is skipped if a later
	// rollout has taken its ref over (SupersededBy).
	for i, item := range r.Items {
		if item.SupersededBy == "" && !slices.Contains(r.Waves[first].Tested, uint32(i)) {
			refs = append(refs, item.Repository+":"+item.Tag)
		}
	}
	return refs
}
