package catalog

import (
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// A gate is an approval or a check before, during or after a wave. The simplest check passes when its URL answers with
// a 2xx status. This file has the checks with conditions, which need a number of answers and tolerate some bad
// ones.
//
// A check has a success condition, a failure condition or both, which are expressions about the content of an
// answer. They can refer to a "baseline": the answer of the same URL before the release, which an earlier gate
// has measured.

// These are the verdicts on an answer to a check. The verdict is empty if neither condition holds for the
// answer.
const (
	AnswerGood = "good"
	AnswerBad  = "bad"
)

const (
	// maxConditional is the maximum number of checks with conditions in a plan.
	maxConditional = 256
	// maxQuery is the maximum size of a check's query, in bytes.
	maxQuery = 2 << 10
	// maxCount is the maximum number of answers that a check may require.
	maxCount = 1000
	// maxAnswers is the maximum number of answers that are stored for a gate.
	maxAnswers = 10
	// maxValue is the maximum size of an answer's value, in bytes.
	maxValue = 160
)

// Conditional reports whether a check uses the content of its answers. It does if it has conditions, or if it
// measures a baseline for the conditions of other checks.
func Conditional(c *catalogv1.Check) bool {
	return c.GetSuccessCondition() != "" || c.GetFailureCondition() != "" || c.GetBaseline() == BaselineMeasure
}

// conditionsOf returns the check whose conditions apply to a gate, which is c itself. It is a method of the rules
// so that older feature levels, which know neither conditions nor baselines, can hide them.
func (currentRules) conditionsOf(c *catalogv1.Check) *catalogv1.Check { return c }

// countAnswer adds an answer to the state of a gate. The gate fails as soon as more than check.FailureLimit answers
// are bad. Otherwise it passes when it has check.Count answers (at least one), whether good or bad. For example,
// with a count of 5 and a limit of 1, it passes with four good answers and one bad one. An answer without a verdict
// is stored, but does not count.
//
// The leader has already evaluated the conditions, and the answer contains the verdict. So a later version of
// the conditions' language can't change the result when the log is applied again.
func (e *edit) countAnswer(
	r *catalogv1.Rollout, gate *catalogv1.RolloutGate, check *catalogv1.Check, answer *catalogv1.GateAnswer,
) {
	if answer == nil {
		return // The next attempt may get an answer.
	}

	e.storeAnswer(gate, answer)
	switch {
	case gate.Bad > check.FailureLimit:
		gate.Result = GateFailed
	case gate.Good+gate.Bad >= max(1, check.Count):
		gate.Result = GatePassed
		e.addPlainStep(r, fanoutActor, catalogv1.RolloutStep_KIND_CHECKED, checkPassed(r, check, gate.Detail))
	}
}

// storeAnswer adds a copy of an answer to the state of a gate, and counts its verdict.
func (e *edit) storeAnswer(gate *catalogv1.RolloutGate, answer *catalogv1.GateAnswer) {
	answer = proto.CloneOf(answer)
	answer.At = e.now()
	gate.Answers = trimAnswers(append(gate.Answers, answer))
	switch answer.Verdict {
	case AnswerGood:
		gate.Good++
	case AnswerBad:
		gate.Bad++
	}
}

// trimAnswers removes old answers until at most maxAnswers are left. The newest answer always stays. Bad
// answers stay longest, so that they remain visible after a person has let the gate try again.
func trimAnswers(list []*catalogv1.GateAnswer) []*catalogv1.GateAnswer {
	isNotBad := func(a *catalogv1.GateAnswer) bool { return a.Verdict != AnswerBad }
	for len(list) > maxAnswers {
		older := list[:len(list)-1]
		i := slices.IndexFunc(older, isNotBad)
		if i < 0 {
			i = 0 // All older answers are bad, so remove the oldest.
		}
		list = slices.Delete(list, i, i+1)
	}
	return list
}

// conditionReason describes why a check with conditions, or a check during a wave, has failed.
func conditionReason(c *catalogv1.Check, g *catalogv1.RolloutGate) *storedtext.Text {
	detail := storedtext.Quote(g.Detail)
	timeout := c.Timeout.AsDuration()
	if g.Bad > c.FailureLimit {
		return storedtext.New("check-failed", "check %s failed: %s", c.Url, detail)
	}
	if g.During {
		return storedtext.New("check-no-data", "check %s: no data for %s: %s", c.Url, timeout, detail)
	}
	if c.Baseline == BaselineMeasure {
		return storedtext.New("check-no-baseline", "check %s: no baseline within %s: %s", c.Url, timeout, detail)
	}
	return storedtext.New("check-not-passed", "check %s: not passed within %s: %s", c.Url, timeout, detail)
}

// validateConditional refuses a plan that has too many checks with conditions.
func validateConditional(p *catalogv1.Plan) *Refusal {
	n := 0
	for _, w := range p.Waves {
		for _, g := range slices.Concat(w.Before, w.During, w.After) {
			if Conditional(g.GetCheck()) {
				n++
			}
		}
	}

	if n > maxConditional {
		return refuse(ErrInvalid, "%d gates with conditions, at most %d are allowed", n, maxConditional)
	}
	return nil
}

// validateConditions checks the fields of a check that concern its conditions.
func validateConditions(where string, c *catalogv1.Check) *Refusal {
	if len(c.Query) > maxQuery || c.Count > maxCount || c.FailureLimit > maxCount {
		return refuse(ErrInvalid, "%s: a check with a query of %d bytes, %d answers and %d failures; at most %d, %d and %d are allowed",
			where, len(c.Query), c.Count, c.FailureLimit, maxQuery, maxCount, maxCount)
	}
	if !slices.Contains([]string{"", BaselineMeasure, BaselineCompare}, c.Baseline) {
		return refuse(ErrInvalid, "%s: baseline %s: write %s or %s", where, quote(c.Baseline), BaselineMeasure, BaselineCompare)
	}
	return validateText(c.SuccessCondition, c.FailureCondition)
}

// validateAnswers checks the number, the verdicts and the sizes of a gate's answers. where begins the message of
// the refusal.
func validateAnswers(where string, list ...*catalogv1.GateAnswer) *Refusal {
	if len(list) > maxAnswers {
		return refuse(ErrInvalid, "%s: a gate has %d answers", where, len(list))
	}

	for _, a := range list {
		isKnownVerdict := slices.Contains([]string{"", AnswerGood, AnswerBad}, a.GetVerdict())
		if !isKnownVerdict || len(a.GetValue()) > maxValue || len(a.GetBaseline()) > maxValue {
			return refuse(ErrInvalid, "%s: answer %s, %s", where, quote(a.GetValue()), quote(a.GetVerdict()))
		}
		if n := len(a.GetDocument()); n > MaxBaseline {
			return refuse(ErrInvalid, "%s: a baseline of %d bytes, at most %d are kept", where, n, MaxBaseline)
		}
		if err := validateText(a.GetValue(), a.GetBaseline()); err != nil {
			return err
		}
		if err := validateTime(where, a.GetAt()); err != nil {
			return err
		}
	}
	return nil
}

// FailedCheck reports whether a check of a rollout has failed, and nobody has resumed or continued the rollout
// since.
func FailedCheck(r *catalogv1.Rollout) bool {
	for i, w := range r.GetWaves() {
		isFailedCheck := func(g *catalogv1.RolloutGate) bool {
			return g.GetResult() == GateFailed && gateOfPlan(r, i, g).GetCheck() != nil
		}
		if slices.ContainsFunc(w.GetGates(), isFailedCheck) {
			return true
		}
	}
	return false
}
