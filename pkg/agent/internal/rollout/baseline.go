package rollout

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/condition"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A check of a gate can have conditions on the answer of a URL. They can compare the current answer with its
// baseline, which is the answer from before the release: for example, the error rate may be at most twice as
// high as before.
//
// Prometheus can be asked for a past value, so the baseline of a query needs no preparation. A JSON document
// has no history. So an earlier gate fetches it (measureBaseline), and the rollout stores the parts that are
// compared.

// baselineTime returns the last known time at which no group had the rollout's release. Usually that is when
// the first group was released. If that time is not known, it is when the first wave opened, or else when the
// rollout started.
//
// All waves are compared with this same time. If each wave were compared with the previous one, each could be
// slightly worse, and the last one much worse.
func baselineTime(r *catalogv1.Rollout) time.Time {
	opened := r.GetWaves()[0].GetOpened()
	if opened == nil {
		return r.GetStarted().AsTime()
	}

	var first time.Time
	for _, g := range r.GetGroups() {
		if g.GetAttempts() > 1 {
			// The group was retried, so the time of its first release is lost. Use the opening of the first
			// wave.
			return opened.AsTime()
		}
		released := g.GetReleased()
		if released == nil {
			continue
		}
		if first.IsZero() || released.AsTime().Before(first) {
			first = released.AsTime()
		}
	}

	if first.IsZero() {
		return opened.AsTime()
	}
	return first
}

// loadBaseline returns the baseline of a check, and its form: a document, a number or a list of numbers. For a
// query, it asks Prometheus for the value at baselineTime. For a JSON document, it returns what an earlier
// gate of the rollout has measured.
func loadBaseline(
	ctx context.Context, client *http.Client, r *catalogv1.Rollout, check *catalogv1.Check, timeout time.Duration,
) (any, condition.Answer, error) {
	if check.GetQuery() != "" {
		return fetchValue(ctx, client, check, baselineTime(r), timeout)
	}

	errNotMeasured := errors.New("it was not measured")
	answers := catalog.Baseline(r, check.GetUrl()).GetAnswers()
	if len(answers) == 0 {
		return nil, 0, errNotMeasured
	}

	var document any
	latest := answers[len(answers)-1]
	if err := json.Unmarshal(latest.GetDocument(), &document); err != nil {
		return nil, 0, errNotMeasured
	}
	return document, condition.Document, nil
}

// measureBaseline makes one attempt to fetch the JSON document that later checks of the plan use as their
// baseline. If the attempt fails, answer is nil and detail describes why.
func measureBaseline(
	ctx context.Context, client *http.Client, p *catalogv1.Plan, check *catalogv1.Check, timeout time.Duration,
) (answer *catalogv1.GateAnswer, detail string) {
	atPresent := time.Time{}
	document, _, err := fetchValue(ctx, client, check, atPresent, timeout)
	if err != nil {
		return nil, err.Error()
	}

	// Only the parts of the document that the later checks compare are stored.
	answer, err = baselineFor(document, comparingChecks(p, check.GetUrl())...)
	if err != nil {
		return nil, oneLine(err.Error())
	}
	return answer, "baseline " + answer.Value
}

// comparingChecks returns the checks of a plan that compare the answer of url with its baseline.
func comparingChecks(p *catalogv1.Plan, url string) (checks []*catalogv1.Check) {
	for _, w := range p.GetWaves() {
		for _, g := range slices.Concat(w.GetBefore(), w.GetAfter()) {
			if c := g.GetCheck(); c.GetBaseline() == catalog.BaselineCompare && c.GetUrl() == url {
				checks = append(checks, c)
			}
		}
	}
	return checks
}

// baselineFor returns an answer with the parts of a document that the checks need as their baseline. It
// returns an error if their conditions can't be evaluated on the document, because they would otherwise fail
// after the release.
func baselineFor(document any, checks ...*catalogv1.Check) (*catalogv1.GateAnswer, error) {
	var allConditions []*condition.Condition
	var evalErr error
	for _, c := range checks {
		success, failure, err := parseConditions(c, condition.Document)
		if err != nil {
			return nil, err
		}
		allConditions = append(allConditions, nonNil(success, failure)...)

		// Try the conditions with the document as both result and baseline. Only an error matters, not the
		// verdict. It is returned after the loop, because its text describes the values of all conditions.
		if _, _, err := evaluate(success, failure, document, document); err != nil {
			evalErr = err
		}
	}

	description := condition.DescribeBaseline(document, allConditions...)
	if evalErr != nil {
		return nil, fmt.Errorf("baseline %s: %w", description, evalErr)
	}

	data, err := json.Marshal(condition.BaselineParts(document, allConditions...))
	if err != nil {
		return nil, err
	}
	if len(data) > catalog.MaxBaseline {
		return nil, fmt.Errorf("the conditions compare %d bytes of the answer, more than %d; name single values",
			len(data), catalog.MaxBaseline)
	}
	return &catalogv1.GateAnswer{Value: description, Verdict: catalog.AnswerGood, Document: data}, nil
}
