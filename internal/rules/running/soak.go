package running

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// These are phases of package catalog, which imports this one.
const phaseRunning, phaseSucceeded = "running", "succeeded"

// SoakIsStopped reports whether time does not count for the soak of the open wave: no group that tests the release answers,
// or the wave awaits health and a group is not healthy now. If each group has its own soak, the others continue meanwhile.
func SoakIsStopped(r *catalogv1.Rollout) bool {
	return slices.ContainsFunc(r.GetGroups(), func(g *catalogv1.RolloutGroup) bool {
		notHealthy := AwaitsHealth(r, g) && g.GetPhase() == phaseRunning
		return g.GetWave() == r.GetWave() && (g.GetAwaited() || notHealthy)
	})
}

// AwaitsHealth reports whether the wave of a group awaits its health.
func AwaitsHealth(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	waves := r.GetPlan().GetWaves()
	return int(g.GetWave()) < len(waves) && waves[g.GetWave()].GetAwaitHealthy()
}

// SoaksByGroup reports whether a group has its own soak.
func SoaksByGroup(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	waves := r.GetWaves()
	return int(g.GetWave()) < len(waves) && waves[g.GetWave()].GetSoaksByGroup()
}

// SoakLeft returns how much longer a group must be healthy.
func SoakLeft(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) time.Duration {
	soaked := r.GetWaves()[g.GetWave()].GetSoaked()
	if SoaksByGroup(r, g) {
		soaked = g.GetSoaked()
	}
	return r.GetPlan().GetWaves()[g.GetWave()].GetSoak().AsDuration() - soaked.AsDuration()
}

// Untested returns the refs that have passed the first wave which awaits health, although none of its groups ran them.
func Untested(r *catalogv1.Rollout) (refs []string) {
	first := slices.IndexFunc(r.GetWaves(), (*catalogv1.RolloutWave).GetSoaksByGroup)
	if first < 0 || r.Waves[first].Phase != phaseSucceeded {
		return nil
	}
	for i, item := range r.Items {
		if item.SupersededBy == "" && !slices.Contains(r.Waves[first].Tested, uint32(i)) {
			refs = append(refs, item.Repository+":"+item.Tag)
		}
	}
	return refs
}
