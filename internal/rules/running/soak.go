package running

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// groupRunning is catalog.GroupRunning. That package imports this one.
const groupRunning = "running"

// SoakIsStopped reports whether time does not count for the soak of the open wave: no group that tests the release answers,
// or the wave awaits health and a group is not healthy now.
func SoakIsStopped(r *catalogv1.Rollout) bool {
	return slices.ContainsFunc(r.GetGroups(), func(g *catalogv1.RolloutGroup) bool {
		notHealthy := AwaitsHealth(r, g) && g.GetPhase() == groupRunning
		return g.GetWave() == r.GetWave() && (g.GetAwaited() || notHealthy)
	})
}

// AwaitsHealth reports whether the wave of a group awaits its health.
func AwaitsHealth(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	waves := r.GetPlan().GetWaves()
	return int(g.GetWave()) < len(waves) && waves[g.GetWave()].GetAwaitHealthy()
}
