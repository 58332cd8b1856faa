package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// A check can compare a JSON document, such as a service's metrics, with a baseline: the same document before the
// release. An earlier gate with the same URL measures that baseline, and the rollout stores it in that gate's answer.
//
// A gate has a definition in the plan (catalogv1.Gate), and a state in the rollout (catalogv1.RolloutGate). The
// state's field Skipped has the reason of a person who let the rollout continue without that gate.

// These are the values of Check.baseline. A check either measures a baseline, or compares its answers with
// one.
const (
	BaselineMeasure = "measure"
	BaselineCompare = "compare"
)

// MaxBaseline is the maximum size of a stored baseline, in bytes.
const MaxBaseline = 2 << 10

// Baseline returns the state of the gate that has measured the baseline for a URL, or that a person has
// skipped. It returns nil if no such gate has passed yet.
func Baseline(r *catalogv1.Rollout, url string) *catalogv1.RolloutGate {
	for i, w := range r.GetWaves() {
		for _, g := range w.GetGates() {
			gate := gateOfPlan(r, i, g)
			if measuresBaseline(gate) && gate.GetCheck().GetUrl() == url && g.GetResult() == GatePassed {
				return g
			}
		}
	}
	return nil
}

// gateOfPlan returns the definition of a gate, given the index of its wave and its state g. It returns nil if
// the rollout lacks its plan.
func gateOfPlan(r *catalogv1.Rollout, wave int, g *catalogv1.RolloutGate) *catalogv1.Gate {
	if wave >= len(r.GetPlan().GetWaves()) {
		return nil
	}
	return gateOfWave(r.Plan.Waves[wave], g)
}

// plannedGates returns the list of a wave's plan that has the gate with the state g.
func plannedGates(plan *catalogv1.Wave, g *catalogv1.RolloutGate) []*catalogv1.Gate {
	switch {
	case g.GetDuring():
		return plan.GetDuring()
	case g.GetAfter():
		return plan.GetAfter()
	}
	return plan.GetBefore()
}

// gateOfWave returns the definition of a gate, given the plan of its wave and its state g. It returns nil if
// the wave has no such gate.
func gateOfWave(plan *catalogv1.Wave, g *catalogv1.RolloutGate) *catalogv1.Gate {
	gates := plannedGates(plan, g)
	if int(g.GetIndex()) >= len(gates) {
		return nil
	}
	return gates[g.Index]
}

// measuresBaseline reports whether a gate's definition says that it measures a baseline, at any feature level.
func measuresBaseline(g *catalogv1.Gate) bool { return g.GetCheck().GetBaseline() == BaselineMeasure }

// measuresBaseline reports whether a gate measures a baseline at the current feature level. The machine must use this
// form when it advances a rollout, since the rules of the older levels ignore baselines.
func (a *advancer) measuresBaseline(g *catalogv1.Gate) bool {
	return a.rules.conditionsOf(g.GetCheck()).GetBaseline() == BaselineMeasure
}

// firstBaselineGate returns the index of the first gate in plan.Before that measures a baseline, or len(plan.Before)
// if none does. That gate and the following ones wait until a group can get the release, so that the baseline is
// fresh.
func (a *advancer) firstBaselineGate(plan *catalogv1.Wave) int {
	if i := slices.IndexFunc(plan.Before, a.measuresBaseline); i >= 0 {
		return i
	}
	return len(plan.Before)
}

// hasMeasuredBaselines reports whether the gates before a wave have passed, from the first baseline gate on.
// It returns true if the wave measures no baseline.
func (a *advancer) hasMeasuredBaselines(w *catalogv1.RolloutWave, plan *catalogv1.Wave) bool {
	for i := a.firstBaselineGate(plan); i < len(plan.Before); i++ {
		if gateStateOf(w, beforeWave, i).GetResult() != GatePassed {
			return false
		}
	}
	return true
}

// isMeasuringBaselines reports whether an open wave is still at the gates that precede its release: the first
// gate that measures a baseline, or a later gate in plan.Before. It is false once the wave has reached a gate
// in plan.During or plan.After.
func (a *advancer) isMeasuringBaselines(w *catalogv1.RolloutWave, plan *catalogv1.Wave) bool {
	isAtGate := w.Phase == WaveChecking || w.Phase == WaveAwaitingApproval
	hasBaselineGate := a.firstBaselineGate(plan) < len(plan.Before)
	if !isAtGate || !hasBaselineGate {
		return false
	}

	followsRelease := func(g *catalogv1.RolloutGate) bool { return g.GetDuring() || g.GetAfter() }
	return !slices.ContainsFunc(w.Gates, followsRelease)
}

// forgetBaselines drops the baselines of the open wave, so that they are measured again when its window opens.
// The caller has found that the window is not known to be open.
func (a *advancer) forgetBaselines(w *catalogv1.RolloutWave, plan *catalogv1.Wave) {
	if !a.isByLeader {
		return // Only an observation by the leader can show that the window is closed.
	}
	for g := range a.groupsOf(a.rollout.Wave) {
		if wasReleasedTo(g) {
			return // A new measurement would no longer be from before the release.
		}
	}

	w.Gates = slices.DeleteFunc(w.Gates, func(g *catalogv1.RolloutGate) bool {
		if g.Skipped != "" {
			return false // A person's decision to skip the gate stays.
		}
		return a.measuresBaseline(gateOfWave(plan, g))
	})
}

// passWithoutBaseline passes a gate that compares with a baseline, if a person has decided to continue without
// that baseline. g is the state of the gate.
func (a *advancer) passWithoutBaseline(gate *catalogv1.Gate, g *catalogv1.RolloutGate) {
	check := a.rules.conditionsOf(gate.GetCheck())
	if check.GetBaseline() != BaselineCompare {
		return
	}

	if measuringGate := Baseline(a.rollout, check.Url); measuringGate.GetSkipped() != "" {
		g.Result = GatePassed
		g.By = measuringGate.By
		g.Skipped = measuringGate.Skipped
		g.Detail = "there is no baseline"
		what := storedtext.New("check-skipped", "check %s skipped: there is no baseline", check.Url)
		a.addPlainStep(a.rollout, fanoutActor, catalogv1.RolloutStep_KIND_CHECKED, aboutCurrentWave(a.rollout, what))
	}
}
