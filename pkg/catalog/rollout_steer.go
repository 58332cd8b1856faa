package catalog

import (
	"google.golang.org/protobuf/types/known/durationpb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// Verbs of SteerRollout.
const (
	SteerPause    = "pause"
	SteerResume   = "resume"
	SteerApprove  = "approve"
	SteerReject   = "reject"
	SteerSkip     = "skip"
	SteerRetry    = "retry"
	SteerAbort    = "abort"
	SteerRollback = "rollback"
	SteerContinue = "continue" // feature level 3
)

// steerRollout applies an operator's command. Repeating a command returns ErrUnchanged.
func (m *Machine) steerRollout(s *catalogv1.SteerRollout, actor string) ([]Ref, *Refusal) {
	if err := m.checkHeadquarters(); err != nil {
		return nil, err
	}
	if err := validateText(actor, s.GetReason(), s.GetGroup()); err != nil {
		return nil, err
	}
	if m.rollout(s.GetId()) == nil {
		return nil, refuse(ErrInvalid, "no rollout %s is known", quote(s.GetId()))
	}
	e := m.edit(RolloutPublisher(s.Id))
	r := e.rollout(s.Id)
	if Ended(r) && s.Verb != SteerRollback && s.Verb != SteerAbort {
		return nil, refuse(ErrInvalid, "rollout %s has ended: it is %s", r.Id, r.Phase)
	}
	r.Version++
	if err := e.rules.steer(&walk{edit: e, r: r}, s, actor); err != nil {
		return nil, err
	}
	e.advance(r, observed{})
	return e.commit(Ref{}), nil
}

// steer applies the verb of a command, and adds its step.
func (current) steer(a *walk, s *catalogv1.SteerRollout, actor string) (err *Refusal) {
	switch s.Verb {
	case SteerPause:
		err = a.steerPause(s, actor)
	case SteerResume:
		err = a.steerResume()
	case SteerApprove, SteerReject:
		err = a.decideApproval(s, actor)
	case SteerSkip, SteerRetry:
		err = a.steerGroup(s)
	case SteerAbort:
		err = a.steerAbort(s, actor)
	case SteerRollback:
		err = a.steerRollback(s, actor)
	case SteerContinue:
		err = a.steerContinue(s, actor)
	default:
		err = unknownVerb(s)
	}
	if err == nil {
		a.noteSteering(s, actor)
	}
	return err
}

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
}

// noteSteering adds the step for a command.
func (a *walk) noteSteering(s *catalogv1.SteerRollout, actor string) {
	text := s.Verb
	if s.Verb == SteerContinue || s.Verb == SteerRollback && s.Past == PastFreezes {
		text += " past " + s.Past
	}
	what := storedtext.Colon(storedtext.Colon(storedtext.Quote(text), storedtext.Value(s.Group)), storedtext.Quote(s.Reason))
	a.addStep(a.r, &catalogv1.RolloutStep{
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

func (a *walk) steerPause(s *catalogv1.SteerRollout, actor string) *Refusal {
	if a.r.Phase == RolloutPaused {
		return refuse(ErrUnchanged, "rollout %s is paused: %s", a.r.Id, a.r.Reason)
	}
	a.pause(withWords(storedtext.New("paused-by", "paused by %s", actor), s.Reason))
	return nil
}

// steerResume continues a paused rollout. It accepts the failures that paused it, tries failed gates again,
// and restarts the waiting time of groups.
func (a *walk) steerResume() *Refusal {
	r := a.r
	if r.Phase != RolloutPaused {
		return refuse(ErrUnchanged, "rollout %s is not paused: it is %s", r.Id, r.Phase)
	}
	back := r.ResumePhase == RolloutRollingBack
	r.Phase = r.ResumePhase
	r.ResumePhase = ""
	r.Reason = ""
	r.Why = nil
	if !back {
		a.uncover(r)
	}
	if back || int(r.Wave) >= len(r.Waves) {
		return nil
	}
	w := r.Waves[r.Wave]
	w.Reason = ""
	w.Why = nil
	for _, g := range w.Gates {
		if g.Result == GateFailed {
			g.Result, g.Waited, g.At = GateWaiting, durationpb.New(0), a.now()
			g.Good = 0
			g.Bad = 0
			if gateIn(r.Plan.Waves[r.Wave], g).GetApproval() != nil {
				g.By = ""
				g.Detail = "" // who rejected it, and why, is in the steps
			}
		}
	}
	for g := range a.groupsOf(r.Wave) {
		if g.Phase == GroupStaging {
			g.Since = a.now()
			g.Waited = nil
		}
	}
	return nil
}

// decideApproval approves or rejects the waiting gate.
func (a *walk) decideApproval(s *catalogv1.SteerRollout, actor string) *Refusal {
	r := a.r
	if r.Phase == RolloutPaused {
		return refuse(ErrInvalid, "rollout %s is paused: resume it first", r.Id)
	}
	if r.Phase != RolloutAwaitingApproval {
		return refuse(ErrInvalid, "rollout %s waits for no approval: it is %s", r.Id, r.Phase)
	}
	w := r.Waves[r.Wave]
	plan := r.Plan.Waves[r.Wave]
	for _, g := range w.Gates {
		if g.Result != GateWaiting || gateIn(plan, g).GetApproval() == nil {
			continue
		}
		g.By, g.Detail, g.At, g.Result = actor, s.Reason, a.now(), GatePassed
		if s.Verb == SteerReject {
			g.Result = GateFailed
		}
		return nil
	}
	return refuse(ErrInvalid, "rollout %s waits for no approval", r.Id)
}

// steerGroup skips a group, or tries it again.
func (a *walk) steerGroup(s *catalogv1.SteerRollout) *Refusal {
	g := groupOf(a.r, s.Group)
	if g == nil {
		return refuse(ErrInvalid, "rollout %s: group %s is not in its plan", a.r.Id, quote(s.Group))
	}
	if s.Verb == SteerSkip {
		switch {
		case g.Phase == GroupSkipped:
			return refuse(ErrUnchanged, "%s is skipped", g.Group)
		case g.Phase == GroupSucceeded && !g.Awaited, g.Phase == GroupRolledBack:
			return refuse(ErrInvalid, "%s is not waited for: it is %s", g.Group, g.Phase)
		}
		a.set(g, GroupSkipped, storedtext.Quote(s.Reason))
		return nil
	}
	switch {
	case g.Phase != GroupFailed && g.Phase != GroupSkipped:
		return refuse(ErrInvalid, "%s has not failed: it is %s", g.Group, g.Phase)
	case isBack(a.r):
		return refuse(ErrInvalid, "rollout %s is being rolled back", a.r.Id)
	case g.Wave > a.r.Wave, g.Wave == a.r.Wave && a.r.Waves[g.Wave].Opened == nil: // skipped before its turn
		a.set(g, GroupPending, nil)
		return nil
	case !a.isOpen(g):
		return refuse(ErrInvalid, "%s: wave %s is over: promote again for groups that were left out", g.Group,
			quote(a.r.Waves[g.Wave].Name))
	}
	a.set(g, GroupStaging, nil)
	g.Moved = a.r.Version
	g.Counted = false
	for _, it := range a.r.Items {
		if a.record(itemRef(it)) != nil {
			a.touched[itemRef(it)] = true // a site that failed tries a new revision immediately
		}
	}
	if w := a.r.Waves[g.Wave]; w.Phase != WaveRunning {
		a.enter(w, WaveRunning) // the wave is incomplete again, and must soak again afterwards
	}
	return nil
}

// steerAbort ends a rollout. What it released stays.
func (a *walk) steerAbort(s *catalogv1.SteerRollout, actor string) *Refusal {
	switch {
	case a.r.Phase == RolloutAborted:
		return refuse(ErrUnchanged, "rollout %s is aborted", a.r.Id)
	case Ended(a.r):
		return refuse(ErrInvalid, "rollout %s has ended: it is %s", a.r.Id, a.r.Phase)
	}
	if isBack(a.r) { // the layers name no group any more, so this only stops waiting for the last groups
		a.end(a.r, RolloutRolledBack, withWords(storedtext.New("rollback-ended-by", "rolled back without waiting by %s", actor), s.Reason))
		return nil
	}
	a.end(a.r, RolloutAborted, withWords(storedtext.New("aborted-by", "aborted by %s", actor), s.Reason))
	return nil
}
