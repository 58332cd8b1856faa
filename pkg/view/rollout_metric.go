package view

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/text/reasons"
	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// GateMetric describes a gate of a rollout that checks answers against conditions, such as the results of a
// Prometheus query. It contains the settings of the check, and the answers so far.
type GateMetric struct {
	Query            string `json:"query,omitempty"`
	SuccessCondition string `json:"successCondition,omitempty"`
	FailureCondition string `json:"failureCondition,omitempty"`
	// Count is the number of answers that the gate needs, and FailureLimit is how many of them may be bad.
	Count        uint32 `json:"count"`
	FailureLimit uint32 `json:"failureLimit"`

	// Good and Bad count the answers since the gate last began.
	Good uint32 `json:"good"`
	Bad  uint32 `json:"bad"`
	// Answers are the latest answers, oldest first.
	Answers []GateAnswer `json:"answers"`
}

// GateAnswer is one answer to a check. Baseline is the value before the release, if the answer was compared
// with it. Verdict is "good" or "bad", or empty if neither condition held.
type GateAnswer struct {
	At       *time.Time `json:"at,omitempty"`
	Value    string     `json:"value"`
	Baseline string     `json:"baseline,omitempty"`
	Verdict  string     `json:"verdict"`
}

// text returns the value with its verdict, and with the baseline if there is one.
func (a GateAnswer) text() string {
	text := a.Value + " (" + cmp.Or(a.Verdict, "undecided")
	if a.Baseline != "" {
		text += ", before the release " + a.Baseline
	}
	return text + ")"
}

// metricOf combines a check of the plan with the state of its gate. gate is nil until the rollout reaches the
// gate.
//
// The result is nil if the check has no conditions. It is also nil if the check only measures a baseline,
// which is the value before the release.
func metricOf(check *catalogv1.Check, gate *catalogv1.RolloutGate) *GateMetric {
	if !catalog.Conditional(check) || check.GetBaseline() == catalog.BaselineMeasure {
		return nil
	}

	m := &GateMetric{
		Query:            check.GetQuery(),
		SuccessCondition: check.GetSuccessCondition(),
		FailureCondition: check.GetFailureCondition(),
		Count:            max(1, check.GetCount()),
		FailureLimit:     check.GetFailureLimit(),
		Good:             gate.GetGood(),
		Bad:              gate.GetBad(),
		Answers:          []GateAnswer{},
	}
	for _, a := range gate.GetAnswers() {
		m.Answers = append(m.Answers, GateAnswer{
			At:       timeOrNil(a.GetAt()),
			Value:    a.GetValue(),
			Baseline: a.GetBaseline(),
			Verdict:  a.GetVerdict(),
		})
	}
	return m
}

// conditionsText returns the conditions in words, in parentheses. It returns "" if m is nil.
func (m *GateMetric) conditionsText() string {
	if m == nil {
		return ""
	}

	var parts []string
	if m.SuccessCondition != "" {
		parts = append(parts, "success if "+m.SuccessCondition)
	}
	if m.FailureCondition != "" {
		parts = append(parts, "failure if "+m.FailureCondition)
	}
	return " (" + strings.Join(parts, ", ") + ")"
}

// progressText returns how many answers the gate has, and lists the earlier answers, as in
// ", 3 of 5 answers, earlier: 0.2; 0.9 (bad)". The text is empty or begins with a comma. detail describes the
// last attempt, and the caller prints it too. m may be nil.
func (m *GateMetric) progressText(detail string) string {
	if m == nil {
		return ""
	}

	text := ""
	if m.Count > 1 {
		text = fmt.Sprintf(", %d of %s", m.Good+m.Bad, Plural(int(m.Count), "answer"))
	}

	var earlier []string
	for _, a := range m.answersNotIn(detail) {
		value := a.Value
		if a.Verdict != catalog.AnswerGood {
			value += " (" + cmp.Or(a.Verdict, "undecided") + ")"
		}
		earlier = append(earlier, value)
	}
	if len(earlier) > 0 {
		text += ", earlier: " + strings.Join(earlier, "; ")
	}
	return text
}

// answersNotIn returns the answers, without the last one if detail already reports it.
func (m *GateMetric) answersNotIn(detail string) []GateAnswer {
	if len(m.Answers) == 0 {
		return nil
	}

	// The detail of an attempt that got an answer begins with the words of GateResult.
	last := len(m.Answers) - 1
	if strings.HasPrefix(detail, reasons.GateResult(m.Answers[last].Value)) {
		return m.Answers[:last]
	}
	return m.Answers
}
