package catalog

import (
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// A soak tests a release only while somebody could see it fail.
//
// In a wave that awaits health, a group has succeeded only while it is healthy. Otherwise it is running again, so its deadline
// and onOffline apply, and its soak stops. A group that has failed stays so until a person retries it, because a pod that
// crashes looks good now and then. It can also fail after its wave, for as long as the rollout runs.
//
// Any other wave knows only whether its groups answer. Its soak stops while none of those that have the release does.

// refuseAwaitHealthy refuses a plan that awaits health while older members would ignore that.
func (m *Machine) refuseAwaitHealthy(p *catalogv1.Plan) *Refusal {
	if m.level < feature.Clusters && slices.ContainsFunc(p.GetWaves(), (*catalogv1.Wave).GetAwaitHealthy) {
		return refuse(ErrInvalid, "await: healthy needs feature level %d: upgrade all agents of headquarters", feature.Clusters)
	}
	return nil
}

// failsLate reports whether a group that no wave waits for any more has failed all the same.
func (a *advancer) failsLate(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) bool {
	isFailing := o.State == ObservedFailed && o.GetRunning().GetState() == running.Failing
	isDone := g.Phase == GroupSucceeded || g.Phase == GroupOffline
	return isFailing && isDone && running.AwaitsHealth(a.rollout, g) && !Ended(a.rollout) && !isRollingBack(a.rollout)
}

// staysFailed reports whether a failed group does not count as succeeded although its tags have moved.
func (a *advancer) staysFailed(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) bool {
	isSilent := o.Contact != catalogv1.Contact_CONTACT_UNSPECIFIED
	return g.Phase == GroupFailed && (isSilent || running.AwaitsHealth(a.rollout, g))
}

// succeedGroup lets a running group succeed. A moment of health does not restart its deadline: see refundDeadline.
func (a *advancer) succeedGroup(g *catalogv1.RolloutGroup) {
	waited := g.Waited
	a.setGroupState(g, GroupSucceeded, nil)
	if running.AwaitsHealth(a.rollout, g) {
		g.Waited = waited
	}
}

// refundDeadline gives a group as much of its deadline back as it has been healthy. So a release that is mostly unhealthy misses
// the deadline, but the scale-ups and evictions during a long soak do not add up to a failure.
func refundDeadline(g *catalogv1.RolloutGroup, healthyFor time.Duration) {
	waited := g.Waited.AsDuration() - healthyFor
	g.Waited = nil
	if waited > 0 {
		g.Waited = durationpb.New(waited)
	}
}

// observeSucceeded handles a group of the open wave that has succeeded.
func (a *advancer) observeSucceeded(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) bool {
	notHealthy := o.State != ObservedDelivered && o.Running != nil && !running.IsDone(o.Running.State)
	lostInSoak := g.Obstacle == catalogv1.Obstacle_OBSTACLE_SILENCE && a.rollout.Phase == RolloutSoaking
	switch {
	case o.State == ObservedFailed:
		a.failGroup(g, storedtext.Of(o))
	case notHealthy && running.AwaitsHealth(a.rollout, g) && !a.staysSucceeded(g):
		waited := g.Waited
		a.setObservedState(g, GroupRunning, o)
		g.Waited = waited
	case lostInSoak && a.rollout.Plan.Waves[g.Wave].OnOffline == OnOfflineFail:
		a.failGroup(g, storedtext.New("soak-unreachable", "unreachable during the soak"))
	default:
		return false
	}
	return true
}

// noteContact records whether a group that has the release still answers. What a new leader does not know stays as it is.
func noteContact(g *catalogv1.RolloutGroup, contact catalogv1.Contact) {
	wasSilent := g.Obstacle == catalogv1.Obstacle_OBSTACLE_SILENCE
	switch {
	case contact == catalogv1.Contact_CONTACT_LOST && isTesting(g):
		g.Obstacle = catalogv1.Obstacle_OBSTACLE_SILENCE
	case contact == catalogv1.Contact_CONTACT_UNSPECIFIED && wasSilent:
		g.Obstacle = catalogv1.Obstacle_OBSTACLE_NONE
	}
}

// isTesting reports whether a group is done, with the release at one of its sites. It is offline if another site is missing.
func isTesting(g *catalogv1.RolloutGroup) bool {
	return len(g.Receipts) > 0 && (g.Phase == GroupSucceeded || g.Phase == GroupOffline)
}

// watchSoak marks the groups without which the open wave can't soak. It reports whether a group has missed its deadline.
func (a *advancer) watchSoak(w *catalogv1.RolloutWave, plan *catalogv1.Wave) bool {
	switch {
	case plan.AwaitHealthy:
		a.awaitCanaries()
		a.takeShortestSoak(w)
		return a.failOverdue()
	case plan.SoakNeedsContact && w.Phase == WaveSoaking && a.machine.level >= feature.Clusters:
		a.markAwaited(a.silentTesters())
	}
	return false
}

// silentTesters returns the groups of the open wave that test the release, or nil if one of them answers.
func (a *advancer) silentTesters() (silent []*catalogv1.RolloutGroup) {
	for g := range a.groupsOf(a.rollout.Wave) {
		if !isTesting(g) || !canTest(a.rollout, g, g.Wave) {
			continue
		}
		if g.Obstacle != catalogv1.Obstacle_OBSTACLE_SILENCE {
			return nil
		}
		silent = append(silent, g)
	}
	return silent
}

// failEarlierWave applies onFailure of a finished wave in which too many groups have failed since.
func (a *advancer) failEarlierWave() bool {
	for i, plan := range a.rollout.Plan.Waves[:a.rollout.Wave] {
		if !plan.AwaitHealthy {
			continue
		}
		if reason, over := a.tooManyFailures(uint32(i)); over {
			return a.failWave(uint32(i), plan.OnFailure, reason)
		}
	}
	return false
}
