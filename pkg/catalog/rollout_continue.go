package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Values of SteerRollout.past.
const (
	PastCheck    = "check"
	PastWindow   = "window"
	PastFailures = "failures"
	PastFreezes  = "freezes" // of a rollback
)

// steerContinue continues a rollout although its wave waits for a check or a window, or had failures. The reason stays
// in the state of the wave.
func (a *walk) steerContinue(s *catalogv1.SteerRollout, actor string) *Refusal {
	r := a.r
	switch {
	case s.Reason == "":
		return refuse(ErrInvalid, "rollout %s: say why it continues: the reason stays in its history", r.Id)
	case isBack(r):
		return refuse(ErrInvalid, "rollout %s is being rolled back", r.Id)
	case int(r.Wave) >= len(r.Waves):
		return refuse(ErrInvalid, "rollout %s waits for nothing: it is %s", r.Id, r.Phase)
	}
	w := r.Waves[r.Wave]
	plan := r.Plan.Waves[r.Wave]
	switch s.Past {
	case PastCheck:
		g := openCheck(w, plan)
		if g == nil {
			return refuse(ErrInvalid, "rollout %s waits for no check: it is %s", r.Id, r.Phase)
		}
		g.Result, g.By, g.At, g.Skipped = GatePassed, actor, a.now(), s.Reason
	case PastWindow:
		if plan.Window == nil || w.Phase != WaveAwaitingWindow || a.ignores(PastWindow) {
			return refuse(ErrInvalid, "rollout %s waits for no window: it is %s", r.Id, r.Phase)
		}
	case PastFailures:
		switch {
		case a.ignores(PastFailures):
			return refuse(ErrUnchanged, "rollout %s already continues past the failures of wave %s", r.Id, quote(w.Name))
		case !slices.ContainsFunc(r.Groups, func(g *catalogv1.RolloutGroup) bool {
			return g.Wave == r.Wave && g.Phase == GroupFailed
		}):
			return refuse(ErrInvalid, "rollout %s: no group of wave %s has failed", r.Id, quote(w.Name))
		}
	default:
		return refuse(ErrInvalid, "rollout %s: past %s: say check, window or failures", r.Id, quote(s.Past))
	}
	if s.Past != PastCheck {
		w.Exceptions = append(w.Exceptions, &catalogv1.Exception{Past: s.Past, By: actor, At: a.now(), Reason: s.Reason})
	}
	if r.Phase == RolloutPaused {
		return a.steerResume()
	}
	return nil
}

// openCheck returns the check that a wave waits for, or that has failed; nil: none.
func openCheck(w *catalogv1.RolloutWave, plan *catalogv1.Wave) *catalogv1.RolloutGate {
	for _, g := range w.Gates {
		if g.Result != GatePassed && gateIn(plan, g).GetCheck() != nil {
			return g
		}
	}
	return nil
}

// ignores reports whether a person decided that the open wave continues in spite of something.
func (a *walk) ignores(past string) bool {
	return a.m.groupRules().ignores(a.r.Waves[a.r.Wave], past)
}

func (current) ignores(w *catalogv1.RolloutWave, past string) bool {
	return slices.ContainsFunc(w.Exceptions, func(x *catalogv1.Exception) bool { return x.Past == past })
}
