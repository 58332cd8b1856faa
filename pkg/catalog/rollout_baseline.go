package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// Values of Check.baseline.
const (
	BaselineMeasure = "measure"
	BaselineCompare = "compare"
)

// MaxBaseline bounds what is kept of a document as a baseline, in bytes.
const MaxBaseline = 2 << 10

// Baseline returns the state of the gate that has measured the baseline for a URL, or that a person skipped; nil if
// there is none yet.
func Baseline(r *catalogv1.Rollout, url string) *catalogv1.RolloutGate {
	for i, w := range r.GetWaves() {
		for _, g := range w.GetGates() {
			if gate := gateOfPlan(r, i, g); measuresBaseline(gate) && gate.GetCheck().GetUrl() == url && g.GetResult() == GatePassed {
				return g
			}
		}
	}
	return nil
}

// gateOfPlan returns the gate of a wave to which a state belongs; nil if the plan is not kept.
func gateOfPlan(r *catalogv1.Rollout, wave int, g *catalogv1.RolloutGate) *catalogv1.Gate {
	if wave >= len(r.GetPlan().GetWaves()) {
		return nil
	}
	return gateOfWave(r.Plan.Waves[wave], g)
}

// gateOfWave returns the gate to which a state belongs; nil if the wave has none.
func gateOfWave(plan *catalogv1.Wave, g *catalogv1.RolloutGate) *catalogv1.Gate {
	gates := plan.GetBefore()
	if g.GetAfter() {
		gates = plan.GetAfter()
	}
	if int(g.GetIndex()) >= len(gates) {
		return nil
	}
	return gates[g.Index]
}

func measuresBaseline(g *catalogv1.Gate) bool { return g.GetCheck().GetBaseline() == BaselineMeasure }

// measuresBaseline reports whether the rollout measures a baseline at a gate.
func (a *advancer) measuresBaseline(g *catalogv1.Gate) bool {
	return a.rules.conditionsOf(g.GetCheck()).GetBaseline() == BaselineMeasure
}

// firstBaselineGate returns the index of the first gate before a wave that measures a baseline. That one and those after it
// wait until a group can get the release.
func (a *advancer) firstBaselineGate(plan *catalogv1.Wave) int {
	if i := slices.IndexFunc(plan.Before, a.measuresBaseline); i >= 0 {
		return i
	}
	return len(plan.Before)
}

// hasMeasuredBaselines reports whether the gates that measure baselines before a wave have passed, or there are none.
func (a *advancer) hasMeasuredBaselines(w *catalogv1.RolloutWave, plan *catalogv1.Wave) bool {
	for i := a.firstBaselineGate(plan); i < len(plan.Before); i++ {
		if gateStateOf(w, false, i).GetResult() != GatePassed {
			return false
		}
	}
	return true
}

// isMeasuringBaselines reports whether an open wave is at these gates, and not at those after it.
func (a *advancer) isMeasuringBaselines(w *catalogv1.RolloutWave, plan *catalogv1.Wave) bool {
	return (w.Phase == WaveChecking || w.Phase == WaveAwaitingApproval) && a.firstBaselineGate(plan) < len(plan.Before) &&
		!slices.ContainsFunc(w.Gates, (*catalogv1.RolloutGate).GetAfter)
}

// forgetBaselines drops the baselines of a wave if a root saw its window close before any group got the release.
// They are measured again when it opens.
func (a *advancer) forgetBaselines(w *catalogv1.RolloutWave, plan *catalogv1.Wave) {
	for g := range a.groupsOf(a.rollout.Wave) {
		if g.Attempts > 0 || !a.isByLeader {
			return
		}
	}
	w.Gates = slices.DeleteFunc(w.Gates, func(g *catalogv1.RolloutGate) bool {
		return g.Skipped == "" && a.measuresBaseline(gateOfWave(plan, g))
	})
}

// passWithoutBaseline passes a check that can't compare, because a person decided to continue without its baseline.
func (a *advancer) passWithoutBaseline(gate *catalogv1.Gate, g *catalogv1.RolloutGate) {
	check := a.rules.conditionsOf(gate.GetCheck())
	if check.GetBaseline() != BaselineCompare {
		return
	}
	if b := Baseline(a.rollout, check.Url); b.GetSkipped() != "" {
		g.Result = GatePassed
		g.By = b.By
		g.Skipped = b.Skipped
		g.Detail = "there is no baseline"
		a.addPlainStep(a.rollout, fanoutActor, catalogv1.RolloutStep_KIND_CHECKED,
			storedtext.New("check-skipped", "check %s skipped: there is no baseline", check.Url))
	}
}
