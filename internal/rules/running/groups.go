package running

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// These values are copies of constants in package catalog, like those in soak.go.
const (
	phaseOffline = "offline"
	phaseFailed  = "failed"
	phasePaused  = "paused"
	pastFailures = "failures"
)

// IsDeferred reports whether a group's wave has continued without giving it the release, because the group was
// offline or frozen. It gets the release when it is back and the rollout permits that, or when the rollout succeeds.
func IsDeferred(g *catalogv1.RolloutGroup) bool {
	return g.GetPhase() == phaseOffline && g.GetAttempts() == 0
}

// NewFailures returns the paths of a wave's failed groups, without those that have already paused the rollout.
// Resuming a rollout accepts the failures that paused it, so only the new ones count against the wave's limit.
func NewFailures(r *catalogv1.Rollout, wave uint32) (failed []string) {
	for _, g := range r.GetGroups() {
		if g.GetWave() == wave && g.GetPhase() == phaseFailed && !g.GetCounted() {
			failed = append(failed, g.GetGroup())
		}
	}
	return failed
}

// FailsOnResume returns the plan of the wave that fails as soon as a paused rollout is resumed, and its groups
// whose failures count. The wave is nil if there is none, or if the rollout is not paused.
func FailsOnResume(r *catalogv1.Rollout) (wave *catalogv1.Wave, failed []string) {
	isRollingBack := r.GetUndone() != nil // A rollback continues in spite of failures.
	if r.GetPhase() != phasePaused || isRollingBack {
		return nil, nil
	}

	ignoresFailures := func(x *catalogv1.Exception) bool { return x.GetPast() == pastFailures }
	for i, plan := range r.GetPlan().GetWaves() {
		// After its end, only a wave that awaits health can still fail.
		canFail := uint32(i) == r.GetWave() || plan.GetAwaitHealthy()
		if !canFail || i >= len(r.GetWaves()) || slices.ContainsFunc(r.GetWaves()[i].GetExceptions(), ignoresFailures) {
			continue
		}

		failed = NewFailures(r, uint32(i))
		if len(failed) > int(plan.GetMaxFailures()) {
			return plan, failed
		}
	}
	return nil, nil
}

// ServingGroups returns the groups of the current wave that serve the release, and are not known to be silent. If the
// wave awaits health, the release must also be healthy there.
func ServingGroups(r *catalogv1.Rollout) (groups []*catalogv1.RolloutGroup) {
	for _, g := range r.GetGroups() {
		isDone := g.GetPhase() == phaseSucceeded || g.GetPhase() == phaseOffline
		if g.GetWave() != r.GetWave() || !isDone || len(g.GetReceipts()) == 0 {
			continue
		}

		isSilent := g.GetObstacle() == catalogv1.Obstacle_OBSTACLE_SILENCE
		lacksHealth := AwaitsHealth(r, g) && g.GetRunning().GetState() != Healthy
		if !isSilent && !lacksHealth {
			groups = append(groups, g)
		}
	}
	return groups
}

// RunsDuringGates reports whether the checks during the current wave are repeated now. They rest while no group serves
// the release, because a sleeping canary has no data, and that must not fail it.
func RunsDuringGates(r *catalogv1.Rollout) bool { return len(ServingGroups(r)) > 0 }
