package catalog

import (
	"slices"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// A rollout decides whether a group may have the release at the time when the group can take it, and not in
// advance. Two rules follow from that.
//
// A wave that does not wait for an absent group "defers" it: the group has the phase offline, and no layer names
// it. When it is back and has the content, it awaits the release like any other group. So a pause, an abort or a
// failure also stops the groups that were asleep. When the rollout succeeds, all deferred groups get the release.
//
// No group starts while an earlier wave is "in doubt": its groups had passed, but the release is no longer healthy
// there. That is no failure yet, so the rollout waits for health, for a failure, or for a person to skip them.

// hasContinuousChecks reports whether the command has the feature level ContinuousChecks.
func (e *edit) hasContinuousChecks() bool { return e.machine.level >= feature.ContinuousChecks }

// isFullyAway reports whether a group was just observed to have no site that can take the release.
func (a *advancer) isFullyAway(g *catalogv1.RolloutGroup) bool {
	return a.isAway(g) && !a.observationOf(g).GetPartlyOffline()
}

// passOver lets a wave continue without a group that is offline or frozen. If some sites of the group are online,
// it gets the release now, so that they do not wait for the others. Otherwise it is deferred.
func (a *advancer) passOver(g *catalogv1.RolloutGroup, isDeferred bool) {
	if !isDeferred {
		a.addToRelease(g)
	}
	a.setGroupPhase(g, GroupOffline)
	warning := storedtext.New("not-waited-for", "%s: not waited for: %s", g.Group, storedtext.Of(g))
	a.warn(a.rollout, storedtext.About(g.Group, warning))
}

// observeDeferred applies the observation of a deferred group. The rollout does not wait for the group's content,
// so the group stays deferred until it is ready for the release.
func (a *advancer) observeDeferred(g *catalogv1.RolloutGroup, o *catalogv1.ObservedGroup) (phaseChanged bool) {
	isReady := o.State == ObservedStaged || o.State == ObservedDelivered || o.PartlyOffline
	failsAsCanary := g.Awaited && o.State == ObservedFailed // The wave would otherwise wait for it for ever.
	if isReady || failsAsCanary {
		return a.observeUnreleased(g, o)
	}
	return a.setObservedState(g, GroupOffline, o)
}

// missesItsWave reports whether a group without the release must be deferred, because it is absent and its wave
// has finished releasing. The group has joined late, or has gone away again before the rollout could start it.
func (a *advancer) missesItsWave(g *catalogv1.RolloutGroup) bool {
	movesForward := !Ended(a.rollout) && !isRollingBack(a.rollout)
	return a.hasContinuousChecks() && movesForward && a.isFullyAway(g) && a.hasFinishedReleasing(g.Wave)
}

// releaseToDeferred gives the release to all deferred groups, as the last step before the rollout succeeds. It
// does nothing and returns false if a group that lacks the release may not get it yet.
func (a *advancer) releaseToDeferred() (done bool) {
	for _, g := range a.rollout.Groups {
		if !running.IsDeferred(g) && !awaitsRelease(g) {
			continue
		}
		if a.isInDoubt() {
			return false
		}
		if otherID := a.waitsFor[g.Group]; otherID != "" {
			a.rollout.Reason, a.rollout.Why = a.textFields(waitsForRolloutReason(otherID), maxText)
			return false
		}
	}

	for _, g := range a.rollout.Groups {
		if running.IsDeferred(g) {
			a.addToRelease(g)
		}
	}
	return true
}

// noteDoubt records whether the release has stopped being healthy in a group that had passed. It must be called
// before the group stores health, the new report of its clusters.
//
// Silence changes nothing. A group that merely sleeps raises no doubt, and going to sleep does not remove one.
func (a *advancer) noteDoubt(g *catalogv1.RolloutGroup, health *catalogv1.Running) {
	if !a.hasContinuousChecks() || !running.AwaitsHealth(a.rollout, g) {
		return
	}

	hadPassed := g.Phase == GroupSucceeded || isHealthyTester(g)
	switch {
	case g.Phase == GroupFailed:
		// The doubt stays, since a pod that keeps crashing looks healthy now and then.
	case health == nil, running.IsDone(health.State):
		g.Doubted = false
	case health.State != running.Unknown && hadPassed:
		g.Doubted = true
	}
}

// mayStartGroups reports whether neither an earlier wave nor a bad answer to a check keeps the rollout from
// starting further groups.
func (a *advancer) mayStartGroups() bool { return !a.isInDoubt() && a.badAnswerReason() == nil }

// isInDoubt reports whether an earlier wave keeps the rollout from starting further groups.
func (a *advancer) isInDoubt() bool { return len(a.groupsInDoubt()) > 0 }

// groupsInDoubt returns the doubted groups of the first earlier wave whose result no longer stands. That is a wave
// that would fail if these groups did, or in which no other group has tested the release.
func (a *advancer) groupsInDoubt() []*catalogv1.RolloutGroup {
	for i, plan := range a.rollout.Plan.Waves[:a.rollout.Wave] {
		var doubted []*catalogv1.RolloutGroup
		possibleFailures := len(running.NewFailures(a.rollout, uint32(i)))
		hasOtherTester := false
		for g := range a.groupsOf(uint32(i)) {
			switch {
			case g.Doubted && isSucceededOrOffline(g):
				doubted = append(doubted, g)
				possibleFailures++
			case g.Doubted && g.Phase == GroupFailed && !g.Counted:
				doubted = append(doubted, g) // The wave tolerates the failure, but it may have lost its only test.
			case isTesting(g) && g.GetRunning().GetState() != running.Unused:
				hasOtherTester = true
			}
		}
		if len(doubted) == 0 || a.machine.groupRules().hasException(a.rollout.Waves[i], PastFailures) {
			continue
		}
		if possibleFailures > int(plan.MaxFailures) || !hasOtherTester {
			return doubted
		}
	}
	return nil
}

// explainWhyNoGroupStarts gives a rollout the reason why it may start no group, or clears that reason. It marks the groups in
// doubt as awaited as soon as the doubt arises, so that a person can look before the next wave is due.
func (a *advancer) explainWhyNoGroupStarts() {
	if !a.hasContinuousChecks() {
		return
	}

	doubted := a.groupsInDoubt()
	isNewWait := len(doubted) > 0 && !slices.ContainsFunc(doubted, (*catalogv1.RolloutGroup).GetAwaited)
	for _, g := range a.rollout.Groups {
		if g.Wave < a.rollout.Wave {
			g.Awaited = slices.Contains(doubted, g)
		}
	}

	late := a.groupsUpgradedLate()
	switch {
	case len(late) > 0:
		why := storedtext.New("upgraded-late", "%s is upgraded after its wave", storedtext.Group(late[0].Group))
		a.explainWait(late[0], why, false /* isNew */)
	case len(doubted) > 0:
		first := doubted[0]
		why := storedtext.New("no-longer-healthy", "the release is no longer healthy in %s, which had passed wave %s",
			storedtext.Group(first.Group), a.rollout.Waves[first.Wave].Name)
		a.explainWait(first, why, isNewWait)
	case slices.ContainsFunc(a.rollout.Groups, (*catalogv1.RolloutGroup).GetAwaited):
		// The open wave waits for a canary, and markAwaited has given the reason.
	case int(a.rollout.Wave) == len(a.rollout.Waves):
		// The rollout waits for another rollout, and releaseToDeferred has given the reason.
	default:
		a.rollout.Reason, a.rollout.Why = a.textFields(a.badAnswerReason(), maxText)
	}
}
