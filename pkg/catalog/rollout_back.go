package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// This file rolls a rollout back. A rollout has a "layer" in the record of each of its refs: the new image, and the
// groups that should serve it. A rollback removes the groups from these layers, so that they return to their
// earlier images. steerRollback begins it on an operator's command, and rollBackGroups carries it out.
//
// Other rollouts can limit or extend a rollback:
//
//   - A later rollout "covers" a ref if it has put its layer above. The ref then does not go back. If that
//     happened after the end of the earlier rollout, the later one is its "follow-up".
//   - An image is "shared" if a later rollout needs it, too. It stays in the groups of that rollout.
//   - A rollout "repeats" an earlier one if it brings the same images to the groups that were left out. Both go
//     back together.
//
// A "settled" rollout is final, and can no longer be rolled back.

// isRollingBack reports whether a rollback of a rollout has begun and not ended, even if it is paused.
func isRollingBack(r *catalogv1.Rollout) bool {
	return r.GetPhase() == RolloutRollingBack || r.GetResumePhase() == RolloutRollingBack
}

// steerRollback applies an operator's command to roll back. If the rollback has begun already, the command can
// only extend it to frozen groups. It refuses the command if later rollouts control or need all refs of the
// rollout.
func (a *advancer) steerRollback(steer *catalogv1.SteerRollout, actor string) *Refusal {
	rollout := a.rollout

	// freezeException is nil unless the operator wants the frozen groups to go back, too.
	var freezeException *catalogv1.Exception
	if steer.Past == PastFreezes {
		freezeException = &catalogv1.Exception{Past: steer.Past, By: actor, At: a.now(), Reason: steer.Reason}
	}

	switch {
	case rollout.Phase == RolloutRollingBack || rollout.Phase == RolloutRolledBack:
		return a.extendRollback(freezeException)
	case rollout.Settled:
		return refuse(ErrInvalid, "rollout %s can't be rolled back: %s", rollout.Id, a.machine.whyFinal(rollout))
	}

	if err := a.machine.refuseFinalUpgrade(rollout); err != nil {
		return err
	}

	a.uncover(rollout) // Regain the refs whose covering rollout is gone.
	if err := a.checkMayRollBack(); err != nil {
		return err
	}

	summary := withUserReason(storedtext.New("step-rolled-back-by", "rolled back by %s", actor), steer.Reason)
	a.rollBackRelease(rollout, summary, actor, steer.Reason)

	// rollBackRelease has handed the shared images to the rollouts that need them. If that leaves no ref to
	// roll back, refuse the command. The refusal discards the whole edit, including the rollback that has just
	// begun.
	i := slices.IndexFunc(rollout.Items, func(it *catalogv1.RolloutItem) bool { return it.GetShared() })
	if i >= 0 && a.machine.allCovered(rollout) {
		return refuse(ErrInvalid, "rollout %s can't be rolled back: rollout %s needs the same images: roll that one back first",
			rollout.Id, rollout.Items[i].SupersededBy)
	}

	if freezeException != nil {
		rollout.Undone.Frozen = freezeException
	}
	// The later rollouts that only named these images again, without changing a ref, count as rolled back,
	// too.
	a.endAliases(rollout)
	return nil
}

// checkMayRollBack refuses a rollback that other rollouts prevent, or that would have no effect.
func (a *advancer) checkMayRollBack() *Refusal {
	rollout := a.rollout
	for _, it := range rollout.Items {
		if a.machine.isCovered(it) {
			continue // The ref does not go back.
		}
		if other := a.machine.activeRolloutAt(itemRef(it)); other != nil && other.Id != rollout.Id {
			return underRollout(itemRef(it), other)
		}
	}
	if a.machine.allCovered(rollout) {
		return refuse(ErrInvalid, "rollout %s can't be rolled back: %s", rollout.Id, a.machine.whyFinal(rollout))
	}
	return a.rules.refuseRollback(a) // The other checks depend on the feature level.
}

// extendRollback extends a rollback that has already begun to the frozen groups. freezeException is nil if the
// operator has not asked for that. It refuses a command that would have no effect.
func (a *advancer) extendRollback(freezeException *catalogv1.Exception) *Refusal {
	rollout := a.rollout
	addsFrozenGroups := freezeException != nil && rollout.GetUndone().GetFrozen() == nil
	if !addsFrozenGroups || !slices.ContainsFunc(rollout.Groups, keepsRelease) {
		return refuse(ErrUnchanged, "rollout %s is %s", rollout.Id, rollout.Phase)
	}

	rollout.Undone = UndoneOf(rollout) // An old rollout lacks the field, and UndoneOf then derives it.
	rollout.Undone.Frozen = freezeException
	for _, g := range rollout.Groups {
		if g.Phase == GroupSkipped && keepsRelease(g) {
			a.setGroupPhase(g, GroupOffline) // The leader observes an offline group again.
		}
	}
	return nil
}

// refuseRollback refuses to roll back an ended rollout if a later rollout has fixed it, or if it changed nothing.
func (currentRules) refuseRollback(a *advancer) *Refusal {
	// The last rollout of an upgrade stands for all that it repeats, even if it has changed nothing itself.
	rollout := a.rollout
	if !Ended(rollout) || a.machine.isUpgrade(rollout) {
		return nil
	}

	// If the rollout went back and its fix stayed, groups would serve a set of images that nobody has released.
	for _, it := range rollout.Items {
		if fix := a.fixOf(it); fix != nil {
			return refuse(ErrInvalid, "rollout %s can't be rolled back: rollout %s took its place: roll that one back",
				rollout.Id, fix.Id)
		}
	}

	bringsNewImage := func(it *catalogv1.RolloutItem) bool {
		return !a.machine.isCovered(it) && introducesUncovered(rollout, it.Target.GetDigest())
	}
	if slices.ContainsFunc(rollout.Items, bringsNewImage) {
		return nil
	}
	// All groups had the images before. Refuse only if the message can name the rollout that brought them, which is
	// the one to roll back instead.
	if a.machine.lastToIntroduce(rollout) != nil {
		return refuse(ErrInvalid, "rollout %s can't be rolled back: %s", rollout.Id, a.machine.explainUnchanged(rollout))
	}
	return nil
}

// fixOf returns the rollout that has fixed an item, or nil if none has. A fix is a follow-up that has replaced the
// item's image, changes only refs of the item's rollout, and was not rolled back.
func (a *advancer) fixOf(it *catalogv1.RolloutItem) *catalogv1.Rollout {
	later := a.readRollout(it.SupersededBy)
	if later == nil || !a.rules.isFollowUp(a.rollout, it) {
		return nil
	}

	wasRolledBack := UndoneOf(later) != nil
	isOtherRef := func(laterItem *catalogv1.RolloutItem) bool { return itemOf(a.rollout, itemRef(laterItem)) == nil }
	if wasRolledBack || hasImage(later.Items, it) || slices.ContainsFunc(later.Items, isOtherRef) {
		return nil
	}
	return later
}

// rollBackRelease starts a rollback that a person has asked for. It also rolls back the earlier rollouts that
// r has repeated. If later rollouts need one of r's images, it first gives them layers of their own. The
// arguments are as for startRollback.
func (e *edit) rollBackRelease(r *catalogv1.Rollout, summary *storedtext.Text, by, reason string) {
	repeated := e.machine.repeatedBy(r)
	e.shareImages(r, repeated)
	e.startRollback(r, summary, by, reason)

	for _, earlier := range repeated {
		earlier = e.reviseRollout(earlier.Id)
		e.startRollback(earlier, storedtext.Of(r), by, reason)
		why := storedtext.New("had-repeated", "rollout %s had repeated it", r.Id)
		e.addStopStep(earlier, catalogv1.RolloutStep_KIND_ROLLING_BACK, why)
		e.advance(earlier, observation{})
	}
}

// keepsRelease reports whether a group was given the release, and has not been rolled back.
func keepsRelease(g *catalogv1.RolloutGroup) bool {
	return wasReleasedTo(g) && g.GetPhase() != GroupRolledBack
}

// LeftBehind reports whether a rollback no longer waits for a group that may still have the release.
func LeftBehind(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	if r.GetPhase() == RolloutRolledBack {
		return keepsRelease(g)
	}
	return isRollingBack(r) && keepsRelease(g) && g.GetPhase() != GroupRollingBack
}

// startRollback moves a rollout to the phase RolloutRollingBack, even if it has ended. summary becomes the
// reason of that phase. by is the actor who decided on the rollback, and reason is that actor's explanation.
func (e *edit) startRollback(r *catalogv1.Rollout, summary *storedtext.Text, by, reason string) {
	r.Phase = RolloutRollingBack
	r.ResumePhase = ""
	r.Ended = nil
	r.Reason, r.Why = e.textFields(summary, maxText)
	e.rules.setUndone(r, &catalogv1.Undone{By: by, At: e.now(), Reason: clip(reason, maxText)})
	e.closeWaves(r, summary)
}

// setUndone stores who rolled a rollout back.
func (currentRules) setUndone(r *catalogv1.Rollout, u *catalogv1.Undone) { r.Undone = u }

// rollBackGroups makes the next transitions of a rollback, and reports whether anything has changed. It
// removes the release from all groups at once, so that a group that does not answer delays no other group. The
// rollback ends when each group has returned to its earlier images, or is no longer waited for, because it has
// failed, is away or was skipped.
func (currentRules) rollBackGroups(a *advancer) (changed bool) {
	for wave, plan := range a.rollout.Plan.Waves {
		if a.failOverdueRollbacks(uint32(wave), plan) {
			changed = true
		}
	}

	waiting := false
	for _, g := range a.rollout.Groups {
		// If the rollout was restored from a backup, a wave may have reached the group after that backup. So
		// the group must confirm its return, like a group that is known to have the release.
		mayHaveLostWave := a.rollout.Restored && !wasReleasedTo(g)
		if mayHaveLostWave {
			g.Attempts = 1 // This makes wasReleasedTo true.
		}
		if a.releasedGroups[g.Group] || mayHaveLostWave {
			a.removeFromRelease(g)
			changed = true
		}
		waiting = waiting || g.Phase == GroupRollingBack
	}
	// End the rollback only in a call that has changed nothing, and when no group is left to wait for.
	if changed || waiting {
		return changed
	}

	a.endRollback()
	return true
}

// removeFromRelease begins the rollback of a group: at the end of edit.advance, the rollout's layers will no
// longer name it.
func (a *advancer) removeFromRelease(g *catalogv1.RolloutGroup) {
	delete(a.releasedGroups, g.Group)
	// Observations of earlier versions no longer apply to the group.
	g.Moved = a.rollout.Version
	a.setGroupState(g, GroupRollingBack, nil /* reason */)
}

func (a *advancer) endRollback() {
	a.endRollout(a.rollout, RolloutRolledBack, storedtext.Of(a.rollout))
	a.addPlainStep(a.rollout, fanoutActor, catalogv1.RolloutStep_KIND_ROLLED_BACK, storedtext.State(RolloutRolledBack))
}

// failOverdueRollbacks fails the groups of a wave that have not been rolled back in time, and reports whether
// there were any. The rollback stops waiting for these groups, but the catalog still gives them their earlier
// images.
func (a *advancer) failOverdueRollbacks(wave uint32, plan *catalogv1.Wave) (failedAny bool) {
	limit := plan.Deadline.AsDuration()
	for g := range a.groupsOf(wave) {
		if g.Phase == GroupRollingBack && limit > 0 && g.Waited.AsDuration() >= limit {
			a.failGroup(g, storedtext.New("overdue-rollback", "not rolled back within %s", limit))
			failedAny = true
		}
	}
	return failedAny
}
