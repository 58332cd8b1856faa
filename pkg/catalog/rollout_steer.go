package catalog

import (
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// These are the verbs of SteerRollout, the commands that an operator can give to a rollout. SteerContinue
// needs feature level 3, and SteerFinalize level 12.
const (
	SteerPause    = "pause"
	SteerResume   = "resume"
	SteerApprove  = "approve"
	SteerReject   = "reject"
	SteerSkip     = "skip"
	SteerRetry    = "retry"
	SteerAbort    = "abort"
	SteerRollback = "rollback"
	SteerContinue = "continue"
	SteerFinalize = "finalize"
)

// steerRollout applies an operator's command to a rollout, and returns the refs that changed. A command that has
// already taken effect is usually refused with ErrUnchanged. A repeated approval, rejection or retry is refused with
// ErrInvalid.
func (m *Machine) steerRollout(steer *catalogv1.SteerRollout, actor string) ([]Ref, *Refusal) {
	if err := m.checkHeadquarters(); err != nil {
		return nil, err
	}
	if err := validateText(actor, steer.GetReason(), steer.GetGroup()); err != nil {
		return nil, err
	}
	if m.rollout(steer.GetId()) == nil {
		return nil, refuse(ErrInvalid, "no rollout %s is known", quote(steer.GetId()))
	}

	e := m.newEdit(RolloutPublisher(steer.Id))
	rollout := e.mutableRollout(steer.Id)
	// An ended rollout can still be rolled back or made final. steerAbort has its own refusals for an ended rollout.
	mayHaveEnded := steer.Verb == SteerRollback || steer.Verb == SteerFinalize || steer.Verb == SteerAbort
	if Ended(rollout) && !mayHaveEnded {
		return nil, refuse(ErrInvalid, "rollout %s has ended: it is %s", rollout.Id, rollout.Phase)
	}

	rollout.Version++
	// The rules depend on the feature level. For the latest level, this calls currentRules.steer below.
	if err := e.rules.steer(&advancer{edit: e, rollout: rollout}, steer, actor); err != nil {
		return nil, err
	}
	// Take the steps that the command has made possible, without waiting for the leader's next observation.
	e.advance(rollout, observation{})
	return e.commit(Ref{} /* no ref goes first */), nil
}

// steer applies the verb of a command, and adds a step for it to the rollout's history.
func (currentRules) steer(a *advancer, steer *catalogv1.SteerRollout, actor string) (err *Refusal) {
	switch steer.Verb {
	case SteerPause:
		err = a.steerPause(steer, actor)
	case SteerResume:
		err = a.steerResume()
	case SteerApprove, SteerReject:
		err = a.decideApproval(steer, actor)
	case SteerSkip, SteerRetry:
		err = a.steerGroup(steer)
	case SteerAbort:
		err = a.steerAbort(steer, actor)
	case SteerRollback:
		err = a.steerRollback(steer, actor)
	case SteerContinue:
		err = a.steerContinue(steer, actor)
	case SteerFinalize:
		err = a.steerFinalize()
	default:
		err = unknownVerb(steer)
	}

	if err == nil {
		a.noteSteering(steer, actor)
	}
	return err
}

// kindOfVerb maps each verb to the kind of the step that records it.
var kindOfVerb = map[string]catalogv1.RolloutStep_Kind{
	SteerPause:    catalogv1.RolloutStep_KIND_PAUSED,
	SteerResume:   catalogv1.RolloutStep_KIND_RESUMED,
	SteerApprove:  catalogv1.RolloutStep_KIND_APPROVED,
	SteerReject:   catalogv1.RolloutStep_KIND_REJECTED,
	SteerSkip:     catalogv1.RolloutStep_KIND_SKIPPED,
	SteerRetry:    catalogv1.RolloutStep_KIND_RETRIED,
	SteerAbort:    catalogv1.RolloutStep_KIND_ABORTED,
	SteerRollback: catalogv1.RolloutStep_KIND_ROLLING_BACK,
	SteerContinue: catalogv1.RolloutStep_KIND_CONTINUED,
	SteerFinalize: catalogv1.RolloutStep_KIND_FINALIZED,
}

// noteSteering adds the step that records an operator's command.
func (a *advancer) noteSteering(s *catalogv1.SteerRollout, actor string) {
	// s.Past names what the operator has chosen to ignore, such as a check or the freezes of groups.
	text := s.Verb
	isRollbackPastFreezes := s.Verb == SteerRollback && s.Past == PastFreezes
	if s.Verb == SteerContinue || isRollbackPastFreezes {
		text += " past " + s.Past
	}
	// The step reads "verb: group: reason".
	command := storedtext.Colon(storedtext.Quote(text), storedtext.Value(s.Group))
	what := storedtext.Colon(command, storedtext.Quote(s.Reason))

	a.addStep(a.rollout, &catalogv1.RolloutStep{
		Actor:     actor,
		Kind:      kindOfVerb[s.Verb],
		What:      what,
		Reason:    s.Reason,
		LostRight: clip(s.LostRight, maxText),
	})
}

func unknownVerb(s *catalogv1.SteerRollout) *Refusal {
	return refuse(ErrInvalid, "rollout %s: %s: say pause, resume, approve, reject, skip, retry, abort or rollback",
		s.Id, quote(s.Verb))
}

func (a *advancer) steerPause(s *catalogv1.SteerRollout, actor string) *Refusal {
	if a.rollout.Phase == RolloutPaused {
		return refuse(ErrUnchanged, "rollout %s is paused: %s", a.rollout.Id, a.rollout.Reason)
	}
	a.pause(withUserReason(storedtext.New("paused-by", "paused by %s", actor), s.Reason))
	return nil
}

// steerResume resumes a paused rollout, which returns to the phase that it had before. That accepts the failures
// that paused it.
func (a *advancer) steerResume() *Refusal {
	rollout := a.rollout
	if rollout.Phase != RolloutPaused {
		return refuse(ErrUnchanged, "rollout %s is not paused: it is %s", rollout.Id, rollout.Phase)
	}

	wasRollingBack := rollout.ResumePhase == RolloutRollingBack
	rollout.Phase = rollout.ResumePhase
	rollout.ResumePhase = ""
	rollout.Reason = ""
	rollout.Why = nil
	for _, g := range rollout.Groups {
		g.FailedInPause = false // A failure that has outlasted the pause counts like any other.
	}
	if wasRollingBack {
		return nil
	}

	if a.hasContinuousChecks() {
		// An earlier wave has a reason only if its late failures have paused the rollout, and these are accepted now.
		for _, earlier := range rollout.Waves[:rollout.Wave] {
			earlier.Reason = ""
			earlier.Why = nil
		}
	}

	// Regain the refs that a later rollout had taken over, if that rollout was rolled back or released nothing.
	a.uncover(rollout)

	if hasCurrentWave := int(rollout.Wave) < len(rollout.Waves); hasCurrentWave {
		a.resumeCurrentWave()
	}
	return nil
}

// resumeCurrentWave lets the failed gates of the current wave try again, and restarts the deadlines of its groups
// that wait for content.
func (a *advancer) resumeCurrentWave() {
	wave := a.rollout.Waves[a.rollout.Wave]
	plan := a.rollout.Plan.Waves[a.rollout.Wave]
	wave.Reason = ""
	wave.Why = nil

	for _, gate := range wave.Gates {
		if gate.Result != GateFailed {
			continue
		}
		gate.Result = GateWaiting
		gate.Waited = durationpb.New(0)
		gate.At = a.now()
		gate.Good = 0
		gate.Bad = 0
		if gateOfWave(plan, gate).GetApproval() != nil {
			// The steps still record who rejected the gate, and why.
			gate.By = ""
			gate.Detail = ""
		}
	}

	for group := range a.groupsOf(a.rollout.Wave) {
		if group.Phase == GroupStaging {
			group.Since = a.now()
			group.Waited = nil
		}
	}
}

// decideApproval approves or rejects the approval gate at which the rollout waits.
func (a *advancer) decideApproval(steer *catalogv1.SteerRollout, actor string) *Refusal {
	rollout := a.rollout
	if rollout.Phase == RolloutPaused {
		return refuse(ErrInvalid, "rollout %s is paused: resume it first", rollout.Id)
	}
	if rollout.Phase != RolloutAwaitingApproval {
		return refuse(ErrInvalid, "rollout %s waits for no approval: it is %s", rollout.Id, rollout.Phase)
	}

	w := rollout.Waves[rollout.Wave]
	plan := rollout.Plan.Waves[rollout.Wave]
	for _, g := range w.Gates {
		if g.Result != GateWaiting || gateOfWave(plan, g).GetApproval() == nil {
			continue
		}
		g.By = actor
		g.Detail = steer.Reason
		g.At = a.now()
		if steer.Verb == SteerReject {
			g.Result = GateFailed
		} else {
			g.Result = GatePassed
		}
		return nil
	}
	return refuse(ErrInvalid, "rollout %s waits for no approval", rollout.Id)
}

// steerGroup applies an operator's command to skip a group, or to retry a group that has failed or was
// skipped.
func (a *advancer) steerGroup(steer *catalogv1.SteerRollout) *Refusal {
	group := groupOf(a.rollout, steer.Group)
	if group == nil {
		return refuse(ErrInvalid, "rollout %s: group %s is not in its plan", a.rollout.Id, quote(steer.Group))
	}

	if steer.Verb == SteerSkip {
		return a.skipGroup(group, steer.Reason)
	}
	return a.retryGroup(group)
}

// skipGroup lets the rollout continue without a group. reason is the operator's explanation.
func (a *advancer) skipGroup(group *catalogv1.RolloutGroup, reason string) *Refusal {
	// A group that has succeeded can be skipped only if it is Awaited: the rollout waits for it to test the release,
	// or to become healthy again.
	switch {
	case group.Phase == GroupSkipped:
		return refuse(ErrUnchanged, "%s is skipped", group.Group)
	case group.Phase == GroupSucceeded && !group.Awaited, group.Phase == GroupRolledBack:
		return refuse(ErrInvalid, "%s is not waited for: it is %s", group.Group, group.Phase)
	}

	a.setGroupState(group, GroupSkipped, storedtext.Quote(reason))
	return nil
}

// retryGroup starts a group again that has failed or was skipped.
func (a *advancer) retryGroup(group *catalogv1.RolloutGroup) *Refusal {
	switch {
	case group.Phase != GroupFailed && group.Phase != GroupSkipped:
		return refuse(ErrInvalid, "%s has not failed: it is %s", group.Group, group.Phase)
	case isRollingBack(a.rollout):
		return refuse(ErrInvalid, "rollout %s is being rolled back", a.rollout.Id)
	case a.isWaveStillToOpen(group.Wave):
		// The group was skipped before its wave opened, so it simply waits for that wave again.
		a.setGroupState(group, GroupPending, nil /* reason */)
		return nil
	case !a.isInOpenWave(group):
		return refuse(ErrInvalid, "%s: wave %s is over: promote again for groups that were left out", group.Group,
			quote(a.rollout.Waves[group.Wave].Name))
	}

	a.setGroupState(group, GroupStaging, nil /* reason */)
	group.Moved = a.rollout.Version // Observations of the group from before this version are ignored.
	group.Counted = false           // Its next failure counts as a new one.
	a.withdrawForRetry(group)

	// Give each record a new revision, so that a site that has failed tries again immediately.
	for _, it := range a.rollout.Items {
		if a.mutableRecord(itemRef(it)) != nil {
			a.touched[itemRef(it)] = true
		}
	}

	// The wave is incomplete again, and must repeat its soak afterwards.
	if w := a.rollout.Waves[group.Wave]; w.Phase != WaveRunning {
		a.setWavePhase(w, WaveRunning)
		reopenDuringGates(w)
	}
	return nil
}

// isWaveStillToOpen reports whether a wave comes after the current one, or is the current one and has not opened.
func (a *advancer) isWaveStillToOpen(wave uint32) bool {
	if wave == a.rollout.Wave {
		return a.rollout.Waves[wave].Opened == nil
	}
	return wave > a.rollout.Wave
}

// steerAbort applies an operator's command to end a rollout. The groups keep the images that they were given.
func (a *advancer) steerAbort(s *catalogv1.SteerRollout, actor string) *Refusal {
	switch {
	case a.rollout.Phase == RolloutAborted:
		return refuse(ErrUnchanged, "rollout %s is aborted", a.rollout.Id)
	case Ended(a.rollout):
		return refuse(ErrInvalid, "rollout %s has ended: it is %s", a.rollout.Id, a.rollout.Phase)
	}

	// A rollback has already given all groups their earlier images in the catalog, so an abort only stops
	// waiting for the last groups.
	if isRollingBack(a.rollout) {
		what := storedtext.New("rollback-ended-by", "rolled back without waiting by %s", actor)
		a.endRollout(a.rollout, RolloutRolledBack, withUserReason(what, s.Reason))
		return nil
	}

	what := storedtext.New("aborted-by", "aborted by %s", actor)
	a.endRollout(a.rollout, RolloutAborted, withUserReason(what, s.Reason))
	return nil
}
