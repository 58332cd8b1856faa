package catalog

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// level0Rules has the rules of feature levels 0 to 2, as version 0.1.0 applies them. They must never change,
// since members that run that version must compute the same state. The comments here describe only what
// differs from the methods of currentRules with the same names. A method that is missing here comes from the
// embedded level3Rules.
//
// A rollout adds a "layer" to the record of each of its refs: the new image, and the groups that should serve
// it. When the rollout "settles", it can no longer be rolled back, and its image may become the record's own,
// the "base".
//
// At these levels, a ref has at most one layer that is not settled, so rollouts never take single refs from
// each other or share images. A restored catalog may have fields of later levels, and these rules ignore them.
type level0Rules struct{ level3Rules }

// maxItemsAtLevel0 is the maximum number of refs in a rollout at these levels.
const maxItemsAtLevel0 = 32

// start aborts the rollouts that a new rollout supersedes, settles all rollouts below it, and adds its layers.
func (l level0Rules) start(e *edit, start *catalogv1.StartRollout, actor string) *Refusal {
	given := start.Rollout
	if len(given.Items) == 0 {
		return refuse(ErrInvalid, "no refs change")
	}
	if n := len(given.Items); n > maxItemsAtLevel0 {
		return refuse(ErrInvalid, "%d refs: 1 to %d move together; upgrade all members of headquarters to move up "+
			"to %d", n, maxItemsAtLevel0, maxItems)
	}
	if err := l.supersede(e, start, actor); err != nil {
		return err
	}

	r := e.newRollout(given, actor)
	for i, it := range r.Items {
		e.settleAll(e.mutableRecord(itemRef(it)))
		if err := e.addLayer(r, i); err != nil {
			return err
		}
	}

	e.addPlainStep(r, actor, catalogv1.RolloutStep_KIND_STARTED, storedtext.New("step-started", "started"))
	e.advance(r, observation{})
	return nil
}

// supersede aborts the running rollouts that control a ref of a new rollout. It refuses the start if the
// command does not allow that, or if too many rollouts would be running.
func (level0Rules) supersede(e *edit, start *catalogv1.StartRollout, actor string) *Refusal {
	controlling := map[string]bool{}
	for _, it := range start.Rollout.Items {
		r := e.machine.activeRolloutAt(itemRef(it))
		if r == nil {
			continue
		}
		if !start.Supersede {
			return underRollout(itemRef(it), r)
		}
		controlling[r.Id] = true
	}
	if err := e.machine.refuseTooMany(len(controlling)); err != nil {
		return err
	}

	for _, id := range slices.Sorted(maps.Keys(controlling)) {
		r := e.reviseRollout(id)
		r.SupersededBy = start.Rollout.Id
		e.addPlainStep(r, actor, catalogv1.RolloutStep_KIND_SUPERSEDED, supersededBy(r.SupersededBy))
		e.endRollout(r, RolloutAborted, supersededBy(r.SupersededBy))
	}
	return nil
}

// steer supports neither the verb continue nor a rollback past freezes. An abort stops a rollback halfway.
func (l level0Rules) steer(a *advancer, steer *catalogv1.SteerRollout, actor string) *Refusal {
	// Past names what the operator wants to ignore, such as freezes. These levels do not know that field.
	steer = proto.CloneOf(steer)
	steer.Past = ""

	switch {
	case steer.Verb == SteerContinue:
		return unknownVerb(steer)
	case steer.Verb == SteerAbort && isRollingBack(a.rollout) && !Ended(a.rollout):
		what := storedtext.New("aborted-by", "aborted by %s", actor)
		a.endRollout(a.rollout, RolloutAborted, withUserReason(what, steer.Reason))
		a.noteSteering(steer, actor)
		return nil
	case steer.Verb == SteerResume && int(a.rollout.Wave) < len(a.rollout.Waves):
		return l.resumeKeepingRejections(a, steer, actor)
	}
	return l.level3Rules.steer(a, steer, actor)
}

// resumeKeepingRejections resumes a rollout that has a current wave. The later rules clear who rejected a gate
// and why, but these levels keep that. So it saves both fields of each gate, and restores them afterwards.
func (l level0Rules) resumeKeepingRejections(a *advancer, steer *catalogv1.SteerRollout, actor string) *Refusal {
	type rejection struct{ by, detail string }
	gates := a.rollout.Waves[a.rollout.Wave].Gates
	saved := make([]rejection, len(gates))
	for i, g := range gates {
		saved[i] = rejection{by: g.By, detail: g.Detail}
	}

	refusal := l.level3Rules.steer(a, steer, actor)

	for i, g := range gates {
		g.By = saved[i].by
		g.Detail = saved[i].detail
	}
	return refusal
}

func (level0Rules) whyHeld(ref Ref, r *catalogv1.Rollout) string { return underRollout(ref, r).Message }

// At these levels, a check passes with any 2xx status, and an operator can't continue past a blocker.

func (level0Rules) conditionsOf(*catalogv1.Check) *catalogv1.Check   { return nil }
func (level0Rules) hasException(*catalogv1.RolloutWave, string) bool { return false }

// A wave still counts as running when its window closes, and no new group joins a rollout.

func (level0Rules) updateWindowPhase(*advancer, *catalogv1.RolloutWave, bool) bool      { return false }
func (level0Rules) addJoinedGroups(*edit, *catalogv1.Rollout, []*catalogv1.JoinedGroup) {}
func (level0Rules) releaseToLateGroups(*advancer)                                       {}

// A rollback affects no other rollout, and only the steps, the rollout's history, record it.

func (level0Rules) refuseRollback(*advancer) *Refusal                           { return nil }
func (level0Rules) setUndone(*catalogv1.Rollout, *catalogv1.Undone)             {}
func (level0Rules) noteLateReturn(*advancer, *catalogv1.RolloutGroup) bool      { return false }
func (level0Rules) receivedAt(*catalogv1.RolloutReceipt) *timestamppb.Timestamp { return nil }

func (level0Rules) imageUsers(*state, *catalogv1.Rollout, []*catalogv1.Rollout) map[int][]*catalogv1.Rollout {
	return nil
}

// rollBackGroups rolls back one wave after another, starting with the last. It rolls back as many groups at
// once as the wave allows.
func (level0Rules) rollBackGroups(a *advancer) (changed bool) {
	for wave, plan := range slices.Backward(a.rollout.Plan.Waves) {
		failedAny := a.failOverdueRollbacks(uint32(wave), plan)

		inProgress := 0
		for g := range a.groupsOf(uint32(wave)) {
			if g.Phase == GroupRollingBack {
				inProgress++
			}
		}

		startedAny := false
		for g := range a.groupsOf(uint32(wave)) {
			if a.releasedGroups[g.Group] && inProgress < int(plan.MaxConcurrent) {
				a.removeFromRelease(g)
				inProgress++
				startedAny = true
			}
		}

		if failedAny || startedAny {
			return true
		}
		if inProgress > 0 {
			return false // The earlier waves must wait for this one.
		}
	}
	a.endRollback()
	return true
}

// A layer settles as if all other layers had settled. It becomes the base only if its rollout left out no
// group.

func (level0Rules) coveredBy(*catalogv1.RolloutItem) string    { return "" }
func (level0Rules) isUnsettled(*edit, *layer) bool             { return false }
func (level0Rules) canLeaveOut(*catalogv1.Record, *layer) bool { return false }
func (level0Rules) isTopOfSeveral(*catalogv1.Record, int) bool { return false }

// reachedGroups reads only the layer of the first item, because all layers of a rollout name the same groups.
func (level0Rules) reachedGroups(e *edit, r *catalogv1.Rollout) map[string]bool {
	return e.groupsNamedBy(r, r.Items[:min(1, len(r.Items))])
}

// dropEnded drops a rollout as soon as it is not among the last maxEnded, since these levels have no archive.
func (level0Rules) dropEnded(e *edit, r *catalogv1.Rollout, _ int) { e.dropRollout(r) }
