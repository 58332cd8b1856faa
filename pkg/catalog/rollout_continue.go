package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// These are the values of SteerRollout.past, which names the blocker that a person decides to ignore.
// PastFreezes is for a rollback, and the others are for the verb continue.
const (
	PastCheck    = "check"
	PastWindow   = "window"
	PastFailures = "failures"
	PastFreezes  = "freezes"
)

// steerContinue applies an operator's command to continue a rollout although its current wave waits for a
// check or a window, or has failed groups. It stores the operator's reason in the state of the wave, and
// resumes a paused rollout.
func (a *advancer) steerContinue(steer *catalogv1.SteerRollout, actor string) *Refusal {
	rollout := a.rollout
	switch {
	case steer.Reason == "":
		return refuse(ErrInvalid, "rollout %s: say why it continues: the reason stays in its history", rollout.Id)
	case isRollingBack(rollout):
		return refuse(ErrInvalid, "rollout %s is being rolled back", rollout.Id)
	case int(rollout.Wave) >= len(rollout.Waves):
		return refuse(ErrInvalid, "rollout %s waits for nothing: it is %s", rollout.Id, rollout.Phase)
	}

	if err := a.ignoreBlocker(steer, actor); err != nil {
		return err
	}
	if rollout.Phase == RolloutPaused {
		return a.steerResume()
	}
	return nil
}

// ignoreBlocker stores the decision to ignore the blocker steer.Past in the current wave. It refuses if the wave has
// no such blocker. A skipped check is stored in its gate. The other decisions become exceptions, which apply to the
// rest of the wave.
func (a *advancer) ignoreBlocker(steer *catalogv1.SteerRollout, actor string) *Refusal {
	rollout := a.rollout
	wave := rollout.Waves[rollout.Wave]
	plan := rollout.Plan.Waves[rollout.Wave]
	exception := &catalogv1.Exception{Past: steer.Past, By: actor, At: a.now(), Reason: steer.Reason}

	switch steer.Past {
	case PastCheck:
		g := unpassedCheck(wave, plan)
		if g == nil {
			return refuse(ErrInvalid, "rollout %s waits for no check: it is %s", rollout.Id, rollout.Phase)
		}
		g.Result = GatePassed
		g.By = actor
		g.At = a.now()
		g.Skipped = steer.Reason // A reason in Skipped marks the gate as skipped.
	case PastWindow:
		if plan.Window == nil || wave.Phase != WaveAwaitingWindow || a.hasException(PastWindow) {
			return refuse(ErrInvalid, "rollout %s waits for no window: it is %s", rollout.Id, rollout.Phase)
		}
		wave.Exceptions = append(wave.Exceptions, exception)
	case PastFailures:
		hasFailedInWave := func(g *catalogv1.RolloutGroup) bool { return g.Wave == rollout.Wave && g.Phase == GroupFailed }
		switch {
		case a.hasException(PastFailures):
			return refuse(ErrUnchanged, "rollout %s already continues past the failures of wave %s", rollout.Id, quote(wave.Name))
		case !slices.ContainsFunc(rollout.Groups, hasFailedInWave):
			return refuse(ErrInvalid, "rollout %s: no group of wave %s has failed", rollout.Id, quote(wave.Name))
		}
		wave.Exceptions = append(wave.Exceptions, exception)
	default:
		return refuse(ErrInvalid, "rollout %s: past %s: say check, window or failures", rollout.Id, quote(steer.Past))
	}
	return nil
}

// unpassedCheck returns the state of a wave's check that has failed, or else of the first one that the wave waits
// for. It returns nil if there is none.
func unpassedCheck(w *catalogv1.RolloutWave, plan *catalogv1.Wave) *catalogv1.RolloutGate {
	for _, result := range []string{GateFailed, GateWaiting} {
		for _, g := range w.Gates {
			if g.Result == result && gateOfWave(plan, g).GetCheck() != nil {
				return g
			}
		}
	}
	return nil
}

// hasException reports whether the current wave has an exception, which is a person's decision to ignore a
// blocker. past names that blocker, and is PastWindow or PastFailures.
func (a *advancer) hasException(past string) bool {
	return a.machine.groupRules().hasException(a.rollout.Waves[a.rollout.Wave], past)
}

// hasException is the rule of the latest feature level. The rules of older levels override it.
func (currentRules) hasException(w *catalogv1.RolloutWave, past string) bool {
	return slices.ContainsFunc(w.Exceptions, func(x *catalogv1.Exception) bool { return x.Past == past })
}
