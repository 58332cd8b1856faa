package rollout

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/condition"
	"github.com/fanout-io/fanout/internal/text/reasons"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A check with conditions fetches a value, its result, and evaluates a success condition, a failure condition, or both
// on it. The form of the value is a JSON document, or the number or list of numbers that a Prometheus query returns.
// A condition can compare the result with the baseline, which is the same value from before the release.

const (
	// maxDocumentBytes is the maximum size of a JSON document on which conditions are evaluated.
	maxDocumentBytes = 64 << 10
	// maxSeriesBytes is the maximum size of an answer from Prometheus.
	maxSeriesBytes = 1 << 20
)

// inconclusive is appended to the description of an answer that is neither good nor bad, because data is
// missing.
const inconclusive = " (no data: inconclusive)"

// errPartial is the error for a Prometheus answer that may lack a part of the data. It does not quote the
// answer's warnings, because they may name internal addresses and every user can read the error.
var errPartial = errors.New("the answer has warnings or is partial: a store may be down" + inconclusive)

// measure makes one attempt of a check with conditions: it fetches the current value, and the baseline if a
// condition needs it, and evaluates the conditions. detail describes the outcome for users. answer is nil if a
// value could not be fetched, or if the conditions could not be evaluated. isDuring is true for a check during a wave.
func measure(
	ctx context.Context, client *http.Client, r *catalogv1.Rollout, check *catalogv1.Check, isDuring bool,
	timeout time.Duration,
) (answer *catalogv1.GateAnswer, detail string) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	atPresent := time.Time{}
	result, form, err := fetchValue(ctx, client, check, atPresent, timeout)
	if err != nil {
		return nil, err.Error()
	}
	success, failure, err := parseConditions(check, form)
	if err != nil {
		return nil, err.Error()
	}
	answer = &catalogv1.GateAnswer{Value: condition.Describe(result, nonNil(success, failure)...)}
	detail = reasons.GateResult(answer.Value)

	var baseline any
	if success.UsesBaseline() || failure.UsesBaseline() {
		var baselineForm condition.Answer
		baseline, baselineForm, err = loadBaseline(ctx, client, r, check, timeout)
		if err != nil {
			return nil, "the baseline: " + err.Error()
		}
		if baselineForm != form {
			return nil, "the baseline is not like the result"
		}
		answer.Baseline = condition.DescribeBaseline(baseline, nonNil(success, failure)...)
		detail += ", baseline " + answer.Baseline
	}

	verdict, why, err := evaluate(success, failure, result, baseline)
	var noData *condition.NoDataError
	if errors.As(err, &noData) {
		hint := describeEmptyAnswer(result, baseline)
		if hint != "" && isDuring {
			// Do not suggest a default. It would let a release pass that reports no metrics at all.
			hint = "the query returned no value"
		}

		// The error already names the missing value, so detail is left out.
		return nil, oneLine(cmp.Or(hint, err.Error())) + inconclusive
	}
	if err != nil {
		return nil, oneLine(detail + ": " + err.Error())
	}
	answer.Verdict = verdict
	return answer, detail + why
}

// parseConditions parses the success and the failure condition of a check, for an answer of the given form. A
// condition that the check does not have is nil.
func parseConditions(check *catalogv1.Check, form condition.Answer) (success, failure *condition.Condition, err error) {
	success, err = parseCondition(check.GetSuccessCondition(), form)
	if err != nil {
		return nil, nil, err
	}
	failure, err = parseCondition(check.GetFailureCondition(), form)
	if err != nil {
		return nil, nil, err
	}
	return success, failure, nil
}

// parseCondition parses one condition. It returns nil for an empty text.
func parseCondition(text string, form condition.Answer) (*condition.Condition, error) {
	if text == "" {
		return nil, nil
	}
	parsed, err := condition.Parse(text, form)
	if err != nil {
		return nil, errors.New("the condition does not fit the answer: " + oneLine(err.Error()))
	}
	return parsed, nil
}

// nonNil returns the conditions that are not nil.
func nonNil(list ...*condition.Condition) (out []*condition.Condition) {
	for _, c := range list {
		if c != nil {
			out = append(out, c)
		}
	}
	return out
}

// evaluate applies the conditions of a check to a result and its baseline, by the same rules as Argo Rollouts.
// At least one condition must be given. The verdict is:
//
//   - Bad if the failure condition holds.
//   - Otherwise good if the success condition holds, or if there is no success condition.
//   - Otherwise bad if there is no failure condition.
//   - Empty if both conditions are given and neither holds.
//
// why is a suffix for the description of the result. If the answer lacks data that a condition needs, evaluate
// returns an error, unless the conditions test for missing data.
func evaluate(success, failure *condition.Condition, result, baseline any) (verdict, why string, err error) {
	if failure != nil {
		bad, err := failure.Holds(result, baseline)
		var noData *condition.NoDataError
		switch {
		case errors.As(err, &noData) && success != nil && success.Expects(noData, result, baseline):
			// The success condition tests for the data that is missing, so it decides alone.
		case err != nil:
			return "", "", err
		case bad:
			return catalog.AnswerBad, ": the failure condition holds", nil
		case success == nil:
			return catalog.AnswerGood, "", nil
		}
	}

	good, err := success.Holds(result, baseline)
	switch {
	case err != nil:
		return "", "", err
	case good:
		return catalog.AnswerGood, "", nil
	case failure == nil:
		return catalog.AnswerBad, ": the success condition does not hold", nil
	}
	return "", ": neither condition holds", nil
}

// describeEmptyAnswer returns a hint for the user if the result or the baseline of a query is empty, and
// otherwise "". Prometheus returns no value for a counter that was never increased, such as the error counter
// of an app without errors.
func describeEmptyAnswer(result, baseline any) string {
	if list, ok := result.([]float64); ok && len(list) == 0 {
		return "the query returned no value; if that means 0, end it with: or vector(0)"
	}
	if list, ok := baseline.([]float64); ok && len(list) == 0 {
		return "the query returned no value for the baseline; if that means 0, end it with: or vector(0)"
	}
	return ""
}

// fetchValue fetches the value on which a check's conditions are evaluated, and returns it with its form. The
// value is a JSON document, or the result of a Prometheus query if the check has one. The query is evaluated
// at the given time, or now if at is zero.
func fetchValue(
	ctx context.Context, client *http.Client, check *catalogv1.Check, at time.Time, timeout time.Duration,
) (any, condition.Answer, error) {
	if check.GetQuery() == "" {
		return fetchDocument(ctx, client, check.GetUrl(), timeout)
	}
	return queryPrometheus(ctx, client, check, at, timeout)
}

// fetchDocument is fetchValue for a JSON document.
func fetchDocument(ctx context.Context, client *http.Client, address string, timeout time.Duration) (any, condition.Answer, error) {
	status, body, err := fetchBody(ctx, client, address, timeout, maxDocumentBytes)
	if err != nil {
		return nil, 0, err
	}
	if status < 200 || status > 299 {
		return nil, 0, statusError(status)
	}

	var document any
	if err := json.Unmarshal(body, &document); err != nil {
		return nil, 0, errors.New("the answer is not valid JSON")
	}
	return document, condition.Document, nil
}

// queryPrometheus is fetchValue for a check with a query.
func queryPrometheus(
	ctx context.Context, client *http.Client, check *catalogv1.Check, at time.Time, timeout time.Duration,
) (any, condition.Answer, error) {
	u, err := url.Parse(check.GetUrl())
	if err != nil {
		return nil, 0, errors.New("the address is not valid")
	}
	u = u.JoinPath("api/v1/query")
	q := u.Query()
	q.Set("query", check.GetQuery())
	if !at.IsZero() {
		q.Set("time", at.UTC().Format(time.RFC3339Nano))
	}
	u.RawQuery = q.Encode()

	status, body, err := fetchBody(ctx, client, u.String(), timeout, maxSeriesBytes)
	if err != nil {
		return nil, 0, err
	}
	return parsePrometheusAnswer(status, body)
}

// fetchBody returns the status and the body of the response to a GET request. It fails if the body has more
// than maxBytes. Its errors can be displayed to users.
func fetchBody(
	ctx context.Context, client *http.Client, address string, timeout time.Duration, maxBytes int64,
) (status int, body []byte, err error) {
	err = httpGet(ctx, client, address, timeout, func(resp *http.Response) error {
		status = resp.StatusCode
		body, err = io.ReadAll(io.LimitReader(resp.Body, maxBytes+1))
		if err != nil {
			return err
		}
		if int64(len(body)) > maxBytes {
			return checkError(fmt.Sprintf("the answer has more than %d KiB", maxBytes>>10))
		}
		return nil
	})
	return status, body, err
}

// statusError returns the error for a response with an unsuccessful HTTP status.
func statusError(status int) error {
	if status == http.StatusUnauthorized {
		return errors.New("status 401: it needs a login in rollouts.logins of headquarters' configuration")
	}
	return fmt.Errorf("status %d", status)
}

// prometheusErrors describes the error types of Prometheus that the HTTP status alone does not explain.
var prometheusErrors = map[string]string{
	"bad_data":  "the query is not valid",
	"execution": "the query can't be evaluated",
	"timeout":   "the query took too long",
}

// sample is a Prometheus sample: a timestamp, and a number in the form of a string. It is empty for a
// histogram.
type sample []any

// parsePrometheusAnswer parses the response to a Prometheus query. The value is a float64 for a scalar, and a
// []float64 for a vector or a matrix.
func parsePrometheusAnswer(status int, body []byte) (any, condition.Answer, error) {
	var doc struct {
		Status, ErrorType string
		Warnings          []string
		// IsPartial is set by VictoriaMetrics.
		IsPartial bool
		Data      struct {
			ResultType string
			Result     json.RawMessage
		}
	}
	if json.Unmarshal(body, &doc) != nil || doc.Status != "success" {
		if text := prometheusErrors[doc.ErrorType]; text != "" {
			return nil, 0, fmt.Errorf("status %d: %s", status, text)
		}
		if status >= 200 && status < 300 {
			return nil, 0, errors.New("the answer is not that of a Prometheus server")
		}
		return nil, 0, statusError(status)
	}

	// Some versions of Prometheus also send hints about the style of a query as warnings. These hints are
	// ignored.
	isWarning := func(text string) bool { return !strings.HasPrefix(text, "PromQL info:") }
	if doc.IsPartial || slices.ContainsFunc(doc.Warnings, isWarning) {
		return nil, 0, errPartial
	}

	numbers, ok := parseNumbers(doc.Data.ResultType, doc.Data.Result)
	if !ok {
		return nil, 0, errors.New("the query returns no numbers")
	}
	if doc.Data.ResultType == "scalar" {
		return numbers[0], condition.Number, nil
	}
	return numbers, condition.Values, nil
}

// parseNumbers returns the numbers in the result of a Prometheus query. ok is false if it has anything else.
func parseNumbers(resultType string, result json.RawMessage) (numbers []float64, ok bool) {
	samples, err := decodeSamples(resultType, result)
	if err != nil {
		return nil, false
	}

	numbers = make([]float64, len(samples))
	for i, s := range samples {
		// A sample has two elements, and the second is the number.
		if len(s) != 2 {
			return nil, false
		}
		text, _ := s[1].(string)
		numbers[i], err = strconv.ParseFloat(text, 64)
		if err != nil {
			return nil, false
		}
	}
	return numbers, true
}

// decodeSamples returns the samples in the result of a Prometheus query. A scalar has exactly one.
func decodeSamples(resultType string, result json.RawMessage) ([]sample, error) {
	switch resultType {
	case "scalar":
		var scalar sample
		err := json.Unmarshal(result, &scalar)
		return []sample{scalar}, err
	case "vector", "matrix":
		var list []struct {
			Value  sample   // the one sample of a series in a vector
			Values []sample // the samples of a series in a matrix
		}
		if err := json.Unmarshal(result, &list); err != nil {
			return nil, err
		}

		var samples []sample
		for _, series := range list {
			samples = append(samples, series.Values...)
			if resultType == "vector" {
				samples = append(samples, series.Value)
			}
		}
		return samples, nil
	}
	return nil, errors.ErrUnsupported
}
