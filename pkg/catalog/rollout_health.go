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

// A soak is the time for which a wave watches the release before the next wave begins. It tests the release only
// while a failure would be noticed. This file has the rules for when a soak counts.
//
// A wave can await health, which the clusters of its groups report. In such a wave, a group counts as
// succeeded only while the release is healthy there. Otherwise it returns to the phase "running", so that its
// deadline and onOffline apply, and its soak stops. A failed group stays failed until a person retries it,
// because a pod that keeps crashing looks healthy now and then. A group can also fail after its wave, for as
// long as the rollout runs.
//
// For any other wave, the only signal is whether its groups answer. Its soak stops while none of the groups
// that have the release answers.
//
// The functions get a group's stored state (RolloutGroup), and what the leader of headquarters has just observed of
// it (ObservedGroup). In the stored state, Waited is the time that counts against the deadline, and Receipts lists
// the sites that have confirmed the release. Obstacle is the group's blocker, and OBSTACLE_SILENCE means that none
// of its sites answers.

// refuseAwaitHealthy refuses a plan that awaits health, if a member of headquarters is so old that it would
// ignore that.
func (m *Machine) refuseAwaitHealthy(p *catalogv1.Plan) *Refusal {
	if m.level < feature.Clusters && slices.ContainsFunc(p.GetWaves(), (*catalogv1.Wave).GetAwaitHealthy) {
		return refuse(ErrInvalid, "await: healthy needs feature level %d: upgrade all agents of headquarters", feature.Clusters)
	}
	return nil
}

// failsLate reports whether the release is failing in a group, although the rollout has stopped waiting for that
// group. That counts in an upgrade, and in a wave that awaits health.
func (a *advancer) failsLate(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) bool {
	if Ended(a.rollout) || isRollingBack(a.rollout) {
		return false
	}
	if !isSucceededOrOffline(g) || o.State != ObservedFailed {
		return false
	}
	isUnhealthy := running.AwaitsHealth(a.rollout, g) && o.GetRunning().GetState() == running.Failing
	return isUnhealthy || a.machine.isUpgrade(a.rollout)
}

// isSucceededOrOffline reports whether the rollout has stopped waiting for a group without failing or skipping
// it. A group is "offline" even if only one of its sites is missing, so its other sites may run the release.
func isSucceededOrOffline(g *catalogv1.RolloutGroup) bool {
	return g.Phase == GroupSucceeded || g.Phase == GroupOffline
}

// staysFailed reports whether a group remains in the phase "failed" although it now serves the release. It does
// if it is not known to answer, or if its wave awaits health.
//
// A failure during a pause has had no effect yet, and the person who resumes the rollout decides about the present.
// So such a failure ends when the release is healthy again.
func (a *advancer) staysFailed(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) bool {
	if g.Phase != GroupFailed {
		return false
	}
	if !isAnswering(o.Contact) {
		return true
	}
	return running.AwaitsHealth(a.rollout, g) && !g.FailedInPause
}

// isAnswering reports whether a group is known to answer. The leader leaves the contact unspecified for such a
// group. It sets a value only if it has lost the group, or has not heard from it yet.
func isAnswering(contact catalogv1.Contact) bool {
	return contact == catalogv1.Contact_CONTACT_UNSPECIFIED
}

// succeedGroup marks a running group as succeeded. If its wave awaits health, the group keeps its waiting
// time, so that a short period of health does not restart its deadline: see refundDeadline.
func (a *advancer) succeedGroup(g *catalogv1.RolloutGroup) {
	waited := g.Waited
	a.setGroupState(g, GroupSucceeded, nil /* reason */)
	if running.AwaitsHealth(a.rollout, g) {
		g.Waited = waited
	}
}

// refundDeadline reduces a group's waiting time by the time for which it has been healthy. So a release that
// is mostly unhealthy misses the deadline, but the scale-ups and evictions during a long soak do not add up to
// a failure.
func refundDeadline(g *catalogv1.RolloutGroup, healthyFor time.Duration) {
	waited := g.Waited.AsDuration() - healthyFor
	g.Waited = nil
	if waited > 0 {
		g.Waited = durationpb.New(waited)
	}
}

// observeSucceeded applies the observation of a group in the open wave that has succeeded. The group may fail,
// or return to the phase "running". It reports whether the group's phase has changed.
func (a *advancer) observeSucceeded(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) (phaseChanged bool) {
	if o.State == ObservedFailed {
		a.failGroup(g, storedtext.Of(o))
		return true
	}

	if a.mustRegainHealth(g, o) {
		// The group keeps its waiting time, which a change of phase would reset.
		waited := g.Waited
		a.setObservedState(g, GroupRunning, o)
		g.Waited = waited
		return true
	}

	isSilentInSoak := g.Obstacle == catalogv1.Obstacle_OBSTACLE_SILENCE && a.rollout.Phase == RolloutSoaking
	if isSilentInSoak && a.rollout.Plan.Waves[g.Wave].OnOffline == OnOfflineFail {
		a.failGroup(g, storedtext.New("soak-unreachable", "unreachable during the soak"))
		return true
	}
	return false
}

// mustRegainHealth reports whether a group that has succeeded must become healthy again before its wave can end.
func (a *advancer) mustRegainHealth(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) bool {
	if !running.AwaitsHealth(a.rollout, g) {
		return false
	}
	if o.State == ObservedDelivered || o.Running == nil {
		return false // The observation shows no lack of health.
	}
	if running.IsDone(o.Running.State) {
		return false // The release is healthy there, or nothing uses it.
	}
	// A group that has finished its soak may stay succeeded while the release is starting there again.
	return !a.staysSucceeded(g)
}

// noteContact records whether a group with the release still answers, by setting or clearing its blocker
// OBSTACLE_SILENCE. If the leader is new and has not heard from the group yet, the blocker stays as it is.
func noteContact(g *catalogv1.RolloutGroup, contact catalogv1.Contact) {
	wasSilent := g.Obstacle == catalogv1.Obstacle_OBSTACLE_SILENCE
	switch {
	case contact == catalogv1.Contact_CONTACT_LOST && isTesting(g):
		g.Obstacle = catalogv1.Obstacle_OBSTACLE_SILENCE
	case isAnswering(contact) && wasSilent:
		g.Obstacle = catalogv1.Obstacle_OBSTACLE_NONE
	}
}

// isTesting reports whether a group tests the release: a site of the group has confirmed the release, and the
// rollout no longer waits for the group.
func isTesting(g *catalogv1.RolloutGroup) bool {
	return len(g.Receipts) > 0 && isSucceededOrOffline(g)
}

// watchSoak marks the groups for which the soak of the open wave must wait. If the wave awaits health, it also
// fails the groups that have missed their deadline, and reports whether there were any.
func (a *advancer) watchSoak(w *catalogv1.RolloutWave, plan *catalogv1.Wave) (failedAny bool) {
	if silent := a.testersForLastAnswer(w); len(silent) > 0 {
		a.markAwaited(silent)
		return a.failOverdue()
	}

	if plan.AwaitHealthy {
		// Mark the groups that must test the release (the canaries) but can't do so now. Only the marks matter
		// here, not the result.
		a.awaitCanaries()
		// If each group has its own soak, the wave is only as far as its slowest group.
		a.takeShortestSoak(w)
		return a.failOverdue()
	}

	needsContact := plan.SoakNeedsContact && a.machine.level >= feature.Clusters
	switch {
	case needsContact && w.Phase == WaveSoaking:
		a.markAwaited(a.silentTesters()) // An empty list clears the marks.
	case len(plan.During) > 0:
		a.markAwaited(nil) // The wave may have waited for its last answer until now.
	}
	return false
}

// silentTesters returns the groups of the open wave that test the release, if none of them answers. Otherwise
// it returns nil. Headquarters counts only if it is alone in the wave: see canTest.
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

// failEarlierWave applies onFailure of a finished wave if too many of its groups have failed since its end. It
// reports whether there was such a wave.
func (a *advancer) failEarlierWave() (failed bool) {
	for i, plan := range a.rollout.Plan.Waves[:a.rollout.Wave] {
		if !plan.AwaitHealthy && !a.machine.isUpgrade(a.rollout) {
			continue
		}
		if reason, over := a.tooManyFailures(uint32(i)); over {
			return a.failWave(uint32(i), plan.OnFailure, reason)
		}
	}
	return false
}
