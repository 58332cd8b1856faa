package catalog

import (
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// The gates of Wave.During are checks that are repeated while the wave runs and soaks. They begin together, when the
// first group of the wave serves the release, and rest while none does: see running.RunsDuringGates.
//
// Such a gate fails if more answers are bad than its FailureLimit, or if it gets no answer for its Timeout. It passes
// with the first good answer after the soak. So a wave never ends on missing data, or on an answer that is out of date.

// refuseDuringGates refuses a plan with gates during a wave, if a member of headquarters is so old that it would
// ignore them.
func (m *Machine) refuseDuringGates(p *catalogv1.Plan) *Refusal {
	hasDuring := func(w *catalogv1.Wave) bool { return len(w.GetDuring()) > 0 }
	if m.level < feature.ContinuousChecks && slices.ContainsFunc(p.GetWaves(), hasDuring) {
		return refuse(ErrInvalid, "gates during a wave need feature level %d: %s", feature.ContinuousChecks,
			feature.Advice(m.members, feature.ContinuousChecks, "upgrade all agents of headquarters"))
	}
	return nil
}

// duringGates returns the states of the gates during a wave. It returns nil until they have begun.
func duringGates(w *catalogv1.RolloutWave) (gates []*catalogv1.RolloutGate) {
	for _, g := range w.Gates {
		if g.During {
			gates = append(gates, g)
		}
	}
	return gates
}

// watchDuringGates begins the gates during the open wave when that is due, and fails the wave if one of them has
// failed. It reports whether the wave has failed.
func (a *advancer) watchDuringGates(w *catalogv1.RolloutWave, plan *catalogv1.Wave) (hasFailed bool) {
	if running.RunsDuringGates(a.rollout) {
		a.beginDuringGates(w, plan)
	}

	for _, g := range duringGates(w) {
		if g.Result == GateFailed {
			reason := aboutCurrentWave(a.rollout, gateReason(gateOfWave(plan, g), g))
			return a.failWave(a.rollout.Wave, plan.OnFailure, reason)
		}
	}
	return false
}

// beginDuringGates adds the states of the gates during a wave, unless they have begun already.
func (a *advancer) beginDuringGates(w *catalogv1.RolloutWave, plan *catalogv1.Wave) {
	if duringGates(w) != nil {
		return
	}
	for i := range plan.During {
		w.Gates = append(w.Gates, &catalogv1.RolloutGate{
			During: true,
			Index:  uint32(i),
			Result: GateWaiting,
			At:     a.now(),
			Waited: durationpb.New(0),
		})
	}
}

// badAnswerReason returns why no group may start, if the last verdict of a gate during the current wave was bad. The
// next answers will show whether that was a single failure. It returns nil if there is no such gate, or if all groups
// that the answer was about have since failed or were skipped.
func (a *advancer) badAnswerReason() *storedtext.Text {
	if int(a.rollout.Wave) >= len(a.rollout.Waves) {
		return nil
	}
	keepsRunningRelease := func(g *catalogv1.RolloutGroup) bool {
		return g.Wave == a.rollout.Wave && len(g.Receipts) > 0 && g.Phase != GroupFailed && g.Phase != GroupSkipped
	}

	for _, gate := range duringGates(a.rollout.Waves[a.rollout.Wave]) {
		isBad := gate.Result == GateWaiting && lastVerdict(gate) == AnswerBad
		if isBad && slices.ContainsFunc(a.rollout.Groups, keepsRunningRelease) {
			check := gateOfPlan(a.rollout, int(a.rollout.Wave), gate).GetCheck()
			url := aboutCurrentWave(a.rollout, storedtext.Value(check.GetUrl()))
			return storedtext.New("waits-for-good-answer", "starts no group until check %s has a good answer again", url)
		}
	}
	return nil
}

// lastVerdict returns the verdict of a gate's last answer that has one, or "".
func lastVerdict(gate *catalogv1.RolloutGate) string {
	for _, answer := range slices.Backward(gate.Answers) {
		if answer.Verdict != "" {
			return answer.Verdict
		}
	}
	return ""
}

// passDuringGates reports whether the gates during a wave have passed, when its soak is over. A wave has nothing to
// check if no group has got the release, or if all of those have failed or were skipped.
func (a *advancer) passDuringGates(w *catalogv1.RolloutWave, plan *catalogv1.Wave) (passed bool) {
	if len(a.testers()) == 0 {
		return true
	}
	a.beginDuringGates(w, plan)
	return !hasOpenDuringGate(w)
}

func hasOpenDuringGate(w *catalogv1.RolloutWave) bool {
	isOpen := func(g *catalogv1.RolloutGate) bool { return g.Result != GatePassed }
	return slices.ContainsFunc(duringGates(w), isOpen)
}

// testers returns the groups of the current wave that test the release, even if they are silent now.
func (a *advancer) testers() (groups []*catalogv1.RolloutGroup) {
	for g := range a.groupsOf(a.rollout.Wave) {
		if isTesting(g) {
			groups = append(groups, g)
		}
	}
	return groups
}

// testersForLastAnswer returns the groups for which a wave must wait after its soak, because the gates during the
// wave still need an answer, and rest until one of these groups serves the release again.
func (a *advancer) testersForLastAnswer(w *catalogv1.RolloutWave) []*catalogv1.RolloutGroup {
	if w.Phase != WaveChecking || !hasOpenDuringGate(w) || running.RunsDuringGates(a.rollout) {
		return nil
	}
	return a.testers()
}

// reopenDuringGates lets the gates during a wave run again, because the wave releases to another group. A gate that
// a person has skipped stays skipped.
func reopenDuringGates(w *catalogv1.RolloutWave) {
	for _, g := range duringGates(w) {
		if g.Result == GatePassed && g.Skipped == "" {
			g.Result = GateWaiting
		}
	}
}

// observeDuringGates adds elapsed time to the gates during the current wave, and applies the observed attempt if it
// belongs to one of them. attempt may be nil.
func (e *edit) observeDuringGates(r *catalogv1.Rollout, attempt *catalogv1.ObservedCheck, elapsed time.Duration) {
	if !running.RunsDuringGates(r) {
		return
	}

	w := r.Waves[r.Wave]
	for _, gate := range duringGates(w) {
		if gate.Result != GateWaiting {
			continue
		}
		check := gateOfWave(r.Plan.Waves[r.Wave], gate).GetCheck()

		// For these gates, Waited is the time since the last answer with a verdict.
		gate.Waited = addElapsed(gate.Waited, elapsed)
		isForThisGate := attempt.GetDuring() && attempt.Wave == r.Wave && attempt.Index == gate.Index
		if isForThisGate {
			e.noteAttempt(gate, attempt)
			e.countDuringAnswer(gate, attempt.Answer)
		}

		isSoakOver := w.Phase == WaveChecking
		switch {
		case gate.Bad > check.FailureLimit, gate.Waited.AsDuration() >= check.Timeout.AsDuration():
			gate.Result = GateFailed
			gate.At = e.now()
		case isSoakOver && isForThisGate && attempt.Answer.GetVerdict() == AnswerGood:
			gate.Result = GatePassed
			e.addPlainStep(r, fanoutActor, catalogv1.RolloutStep_KIND_CHECKED, checkPassed(r, check, gate.Detail))
		}
	}
}

// countDuringAnswer adds an answer to the state of a gate during a wave. answer is nil if the attempt got none.
func (e *edit) countDuringAnswer(gate *catalogv1.RolloutGate, answer *catalogv1.GateAnswer) {
	if answer == nil {
		return
	}
	e.storeAnswer(gate, answer)
	if answer.Verdict != "" {
		gate.Waited = durationpb.New(0)
	}
}
