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

const (
	// maxDocument and maxSeries bound the answers that conditions judge, in bytes.
	maxDocument = 64 << 10
	maxSeries   = 1 << 20
)

// inconclusive ends the text about an answer that is neither good nor bad because data is missing.
const inconclusive = " (no data: inconclusive)"

// errPartial is the error for an answer that may lack a part of the data. The warnings themselves may name internal
// addresses, and everybody can read this.
var errPartial = errors.New("the answer has warnings or is partial: a store may be down" + inconclusive)

// measure makes one attempt of a check with conditions. Without an answer, detail describes why.
func measure(
	ctx context.Context, client *http.Client, r *catalogv1.Rollout, check *catalogv1.Check, limit time.Duration,
) (answer *catalogv1.GateAnswer, detail string) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	now, about, err := value(ctx, client, check, time.Time{}, limit)
	if err != nil {
		return nil, err.Error()
	}
	success, failure, err := conditions(check, about)
	if err != nil {
		return nil, err.Error()
	}
	answer = &catalogv1.GateAnswer{Value: condition.Seen(now, given(success, failure)...)}
	detail = reasons.GateResult(answer.Value)
	var earlier any
	if success.Baseline() || failure.Baseline() {
		var then condition.Answer
		if earlier, then, err = before(ctx, client, r, check, limit); err != nil {
			return nil, "the baseline: " + err.Error()
		} else if then != about {
			return nil, "the baseline is not like the result"
		}
		answer.Baseline = condition.SeenBefore(earlier, given(success, failure)...)
		detail += ", baseline " + answer.Baseline
	}
	verdict, why, err := judge(success, failure, now, earlier)
	if err != nil {
		if errors.As(err, new(*condition.NoData)) { // its text names the value
			return nil, oneLine(cmp.Or(noValue(now, earlier), err.Error())) + inconclusive
		}
		return nil, oneLine(detail + ": " + err.Error())
	}
	answer.Verdict = verdict
	return answer, detail + why
}

// conditions parses the conditions of a check for the form of its answer. One of them may be nil.
func conditions(check *catalogv1.Check, about condition.Answer) (success, failure *condition.Condition, err error) {
	var parsed [2]*condition.Condition
	for i, text := range []string{check.GetSuccessCondition(), check.GetFailureCondition()} {
		if text == "" {
			continue
		}
		if parsed[i], err = condition.Parse(text, about); err != nil {
			return nil, nil, errors.New("the condition does not fit the answer: " + oneLine(err.Error()))
		}
	}
	return parsed[0], parsed[1], nil
}

func given(list ...*condition.Condition) (out []*condition.Condition) {
	for _, c := range list {
		if c != nil {
			out = append(out, c)
		}
	}
	return out
}

// judge decides like Argo Rollouts: with one condition, an answer is good or bad; with two, it can be neither.
// An answer that lacks data for a condition is neither, unless the conditions test for that.
func judge(success, failure *condition.Condition, now, before any) (verdict, why string, err error) {
	if failure != nil {
		bad, err := failure.Holds(now, before)
		var missed *condition.NoData
		expected := errors.As(err, &missed) && success != nil && success.Expects(missed, now, before)
		if !expected && (err != nil || bad) {
			return catalog.AnswerBad, ": the failure condition holds", err
		}
		if success == nil {
			return catalog.AnswerGood, "", nil
		}
	}
	switch good, err := success.Holds(now, before); {
	case err != nil || good:
		return catalog.AnswerGood, "", err
	case failure == nil:
		return catalog.AnswerBad, ": the success condition does not hold", nil
	}
	return "", ": neither condition holds", nil
}

// noValue says which answer has no value; "" if both have one. Prometheus has none for what was never counted, such as the
// errors of an app without errors.
func noValue(now, before any) string {
	if list, ok := now.([]float64); ok && len(list) == 0 {
		return "the query returned no value; if that means 0, end it with: or vector(0)"
	}
	if list, ok := before.([]float64); ok && len(list) == 0 {
		return "the query returned no value for the baseline; if that means 0, end it with: or vector(0)"
	}
	return ""
}

// value asks for what conditions judge: a JSON document, or the answer to a query at a time; zero means now.
func value(
	ctx context.Context, client *http.Client, check *catalogv1.Check, at time.Time, limit time.Duration,
) (any, condition.Answer, error) {
	if check.GetQuery() == "" {
		var document any
		status, body, err := fetch(ctx, client, check.GetUrl(), limit, maxDocument)
		switch {
		case err != nil:
			return nil, 0, err
		case status < 200 || status > 299:
			return nil, 0, statusError(status)
		case json.Unmarshal(body, &document) != nil:
			return nil, 0, errors.New("the answer is not valid JSON")
		}
		return document, condition.Document, nil
	}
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
	status, body, err := fetch(ctx, client, u.String(), limit, maxSeries)
	if err != nil {
		return nil, 0, err
	}
	return series(status, body)
}

// fetch returns the status and the content of an answer. Its errors can be read by people.
func fetch(ctx context.Context, client *http.Client, address string, limit time.Duration, maxBytes int64) (status int, body []byte, err error) {
	err = get(ctx, client, address, limit, func(resp *http.Response) error {
		status = resp.StatusCode
		if body, err = io.ReadAll(io.LimitReader(resp.Body, maxBytes+1)); err != nil {
			return err
		}
		if int64(len(body)) > maxBytes {
			return notAsked(fmt.Sprintf("the answer has more than %d KiB", maxBytes>>10))
		}
		return nil
	})
	return status, body, err
}

// statusError is the error for an answer without anything to judge.
func statusError(status int) error {
	if status == http.StatusUnauthorized {
		return errors.New("status 401: it needs a login in rollouts.logins of headquarters' configuration")
	}
	return fmt.Errorf("status %d", status)
}

// mistakes are the types of errors of Prometheus that are not explained by the status alone.
var mistakes = map[string]string{
	"bad_data":  "the query is not valid",
	"execution": "the query can't be evaluated",
	"timeout":   "the query took too long",
}

// sample is a time and a number, which is a string. A histogram has none.
type sample []any

// series reads the answer of a Prometheus server: a list of numbers, or one.
func series(status int, body []byte) (any, condition.Answer, error) {
	var doc struct {
		Status, ErrorType string
		Warnings          []string
		IsPartial         bool // of VictoriaMetrics
		Data              struct {
			ResultType string
			Result     json.RawMessage
		}
	}
	if json.Unmarshal(body, &doc) != nil || doc.Status != "success" {
		if text := mistakes[doc.ErrorType]; text != "" {
			return nil, 0, fmt.Errorf("status %d: %s", status, text)
		}
		if status >= 200 && status < 300 {
			return nil, 0, errors.New("the answer is not that of a Prometheus server")
		}
		return nil, 0, statusError(status)
	}
	// Some versions of Prometheus also send hints about the style of a query as warnings.
	warns := func(text string) bool { return !strings.HasPrefix(text, "PromQL info:") }
	if doc.IsPartial || slices.ContainsFunc(doc.Warnings, warns) {
		return nil, 0, errPartial
	}
	var samples []sample
	var err error
	switch doc.Data.ResultType {
	case "scalar":
		samples = make([]sample, 1)
		err = json.Unmarshal(doc.Data.Result, &samples[0])
	case "vector", "matrix":
		var list []struct {
			Value  sample
			Values []sample
		}
		err = json.Unmarshal(doc.Data.Result, &list)
		for _, one := range list {
			samples = append(samples, one.Values...)
			if doc.Data.ResultType == "vector" {
				samples = append(samples, one.Value)
			}
		}
	default:
		err = errors.ErrUnsupported
	}
	numbers := make([]float64, len(samples))
	for i, s := range samples {
		if len(s) != 2 || err != nil {
			return nil, 0, errors.New("the query returns no numbers")
		}
		text, _ := s[1].(string)
		numbers[i], err = strconv.ParseFloat(text, 64)
	}
	switch {
	case err != nil:
		return nil, 0, errors.New("the query returns no numbers")
	case doc.Data.ResultType == "scalar":
		return numbers[0], condition.Number, nil
	}
	return numbers, condition.Values, nil
}
