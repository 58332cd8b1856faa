package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// isBack reports whether a rollout that has not ended is being rolled back, even if it is paused.
func isBack(r *catalogv1.Rollout) bool {
	return r.GetPhase() == RolloutRollingBack || r.GetResumePhase() == RolloutRollingBack
}

// steerRollback starts a rollback, or extends one to frozen groups. A rollout can't go back if later rollouts
// control or need all of its refs.
func (a *walk) steerRollback(s *catalogv1.SteerRollout, actor string) *Refusal {
	r := a.r
	var past *catalogv1.Exception // who takes back frozen groups, too
	if s.Past == PastFreezes {
		past = &catalogv1.Exception{Past: s.Past, By: actor, At: a.now(), Reason: s.Reason}
	}
	switch {
	case r.Phase == RolloutRollingBack || r.Phase == RolloutRolledBack:
		if past == nil || r.GetUndone().GetFrozen() != nil || !slices.ContainsFunc(r.Groups, keepsRelease) {
			return refuse(ErrUnchanged, "rollout %s is %s", r.Id, r.Phase)
		}
		r.Undone = UndoneOf(r)
		r.Undone.Frozen = past
		for _, g := range r.Groups {
			if g.Phase == GroupSkipped && keepsRelease(g) {
				a.setPhase(g, GroupOffline) // it is observed again
			}
		}
		return nil
	case r.Settled:
		return refuse(ErrInvalid, "rollout %s can't be rolled back: %s", r.Id, a.m.whyFinal(r))
	}
	a.uncover(r)
	for _, it := range r.Items {
		if other := a.m.activeAt(itemRef(it)); other != nil && other.Id != r.Id && !a.m.covered(it) {
			return underRollout(itemRef(it), other)
		}
	}
	if a.m.allCovered(r) {
		return refuse(ErrInvalid, "rollout %s can't be rolled back: %s", r.Id, a.m.whyFinal(r))
	}
	if err := a.rules.refuseRollback(a); err != nil {
		return err
	}
	a.rollBackRelease(r, withWords(storedtext.New("step-rolled-back-by", "rolled back by %s", actor), s.Reason), actor, s.Reason)
	if i := slices.IndexFunc(r.Items, (*catalogv1.RolloutItem).GetShared); i >= 0 && a.m.allCovered(r) {
		return refuse(ErrInvalid, "rollout %s can't be rolled back: rollout %s needs the same images: roll that one back first",
			r.Id, r.Items[i].SupersededBy)
	}
	if past != nil {
		r.Undone.Frozen = past
	}
	a.endAliases(r)
	return nil
}

// refuseRollback refuses to roll back an ended rollout that changed nothing, or that a later one has fixed. A fix
// changes only refs of the rollout. Without the rollout, groups would show a set of images that nobody released.
func (current) refuseRollback(a *walk) *Refusal {
	r := a.r
	if !Ended(r) {
		return nil
	}
	foreign := func(it *catalogv1.RolloutItem) bool { return itemOf(r, itemRef(it)) == nil }
	for _, it := range r.Items {
		fix := a.readRollout(it.SupersededBy)
		if fix != nil && a.rules.isFollowUp(r, it) && UndoneOf(fix) == nil && !hasImage(fix.Items, it) &&
			!slices.ContainsFunc(fix.Items, foreign) {
			return refuse(ErrInvalid, "rollout %s can't be rolled back: rollout %s took its place: roll that one back",
				r.Id, fix.Id)
		}
	}
	changed := func(it *catalogv1.RolloutItem) bool { return !a.m.covered(it) && changes(r, it.Target.GetDigest()) }
	if !slices.ContainsFunc(r.Items, changed) && a.m.broughtBefore(r) != nil {
		return refuse(ErrInvalid, "rollout %s can't be rolled back: %s", r.Id, a.m.changedNothing(r))
	}
	return nil
}

// rollBackRelease starts the rollback that a person asked for. It includes the rollouts that r repeated, and spares
// the images that other rollouts share. The arguments are those of startRollback.
func (e *edit) rollBackRelease(r *catalogv1.Rollout, summary *storedtext.Text, by, reason string) {
	repeated := e.m.repeated(r)
	e.share(r, repeated)
	e.startRollback(r, summary, by, reason)
	for _, x := range repeated {
		x = e.revise(x.Id)
		e.startRollback(x, storedtext.Of(r), by, reason)
		e.stepWithReason(x, catalogv1.RolloutStep_KIND_ROLLING_BACK, storedtext.New("had-repeated", "rollout %s had repeated it", r.Id))
		e.advance(x, observed{})
	}
}

// keepsRelease reports whether a group got the release, and has not returned.
func keepsRelease(g *catalogv1.RolloutGroup) bool {
	return g.GetAttempts() > 0 && g.GetPhase() != GroupRolledBack
}

// LeftBehind reports whether a rollback no longer waits for a group that may still have the release.
func LeftBehind(r *catalogv1.Rollout, g *catalogv1.RolloutGroup) bool {
	if r.GetPhase() == RolloutRolledBack {
		return keepsRelease(g)
	}
	return isBack(r) && keepsRelease(g) && g.GetPhase() != GroupRollingBack
}

// startRollback changes a rollout's direction. summary is the reason of the new phase. by and reason say who
// decided it, and why.
func (e *edit) startRollback(r *catalogv1.Rollout, summary *storedtext.Text, by, reason string) {
	r.Phase = RolloutRollingBack
	r.ResumePhase = ""
	r.Ended = nil
	r.Reason, r.Why = e.store(summary, maxText)
	e.rules.setUndone(r, &catalogv1.Undone{By: by, At: e.now(), Reason: clip(reason, maxText)})
	e.close(r, summary)
}

// setUndone stores who rolled a rollout back.
func (current) setUndone(r *catalogv1.Rollout, u *catalogv1.Undone) { r.Undone = u }

// rollBackGroups takes the release from all groups at once, so that a group that does not answer holds up no other.
// The rollback ends when each group has returned or missed its deadline.
func (current) rollBackGroups(a *walk) bool {
	moved := false
	waiting := false
	for wave, plan := range a.r.Plan.Waves {
		moved = a.failOverdueRollbacks(uint32(wave), plan) || moved
	}
	for _, g := range a.r.Groups {
		// A wave may have reached the group after the backup. So it must confirm its return, like one that is known to have the release.
		mayHaveLostWave := a.r.Restored && g.Attempts == 0
		if mayHaveLostWave {
			g.Attempts = 1
		}
		if a.released[g.Group] || mayHaveLostWave {
			a.takeBack(g)
			moved = true
		}
		waiting = waiting || g.Phase == GroupRollingBack
	}
	if moved || waiting {
		return moved
	}
	a.endRollback()
	return true
}

// takeBack removes a group from the rollout's layers.
func (a *walk) takeBack(g *catalogv1.RolloutGroup) {
	delete(a.released, g.Group)
	g.Moved = a.r.Version
	a.set(g, GroupRollingBack, nil)
}

func (a *walk) endRollback() {
	a.end(a.r, RolloutRolledBack, storedtext.Of(a.r))
	a.step(a.r, fanout, catalogv1.RolloutStep_KIND_ROLLED_BACK, storedtext.State(RolloutRolledBack))
}

// failOverdueRollbacks stops waiting for groups of a wave that are not rolled back in time. Their target
// stays the old one.
func (a *walk) failOverdueRollbacks(wave uint32, plan *catalogv1.Wave) bool {
	limit := plan.Deadline.AsDuration()
	moved := false
	for g := range a.groupsOf(wave) {
		if g.Phase == GroupRollingBack && limit > 0 && g.Waited.AsDuration() >= limit {
			a.failGroup(g, storedtext.New("overdue-rollback", "not rolled back within %s", limit))
			moved = true
		}
	}
	return moved
}
