package condition_test

import (
	"encoding/json"
	"math"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/internal/rules/condition"
)

// TestHolds: conditions that people know from Argo Rollouts mean the same here.
func TestHolds(t *testing.T) {
	t.Parallel()
	document := func(text string) (v any) {
		if err := json.Unmarshal([]byte(text), &v); err != nil {
			t.Fatal(err)
		}
		return v
	}
	for _, c := range []struct {
		text           string
		about          condition.Answer
		answer, before any
		want, seen     string
	}{
		{"result[0] < 0.01", condition.Values, []float64{0.002}, nil, "true", "0.002"},
		{"result[0] >= 0.95", condition.Values, []float64{0.9}, nil, "false", "0.9"},
		{"len(result) == 0 || result[0] >= 0.95", condition.Values, []float64{}, nil, "true", "no value"},
		{"isNaN(result[0]) or result[0] <= 1", condition.Values, []float64{math.NaN()}, nil, "true", "NaN"},
		{"all(result, # < 0.5)", condition.Values, []float64{0.1, 0.7}, nil, "false", "0.1, 0.7"},
		{"result[0] <= baseline[0] * 1.1", condition.Values, []float64{110}, []float64{100}, "true", "110"},
		{"all(result, # <= baseline[0])", condition.Values, []float64{1, 2}, []float64{2}, "true", "1, 2"},
		{"result[0] < 1", condition.Values, []float64{}, nil, "the condition names more values than there are", "no value"},
		{"result < 1", condition.Number, 0.5, nil, "true", "0.5"},
		{"result.ok && result.successPercent >= 0.90", condition.Document, document(`{"ok":true,"successPercent":0.95,"secret":"x"}`), nil, "true", "ok=true, successPercent=0.95"},
		{`result.status in ["green", "yellow"]`, condition.Document, document(`{"status":"red"}`), nil, "false", `status="red"`},
		{"default(result.errors, 0) == 0", condition.Document, document(`{}`), nil, "true", "errors=nothing"},
		{"asFloat(result.data[0].value) < 2", condition.Document, document(`{"data":[{"value":"1.5"}]}`), nil, "true", `data[0].value="1.5"`},
		{"result.data?.last == nil", condition.Document, document(`{}`), nil, "true", "data.last=nothing"},
		{"all(result.items, .ok)", condition.Document, document(`{"items":[{"ok":true},{"ok":true}]}`), nil, "true", "items=a list of 2"},
		{"all(result.a, all(#.b, # > 0)) && len(filter(result.a, true)) == 1", condition.Document, document(`{"a":[{"b":[1,2]}]}`), nil, "true", "a=a list of 1"},
		{"result.errors < 1", condition.Document, document(`[]`), nil, "the answer is a list, and has no field errors", "errors=nothing"},
		{"result.errors < 1", condition.Document, nil, nil, "the answer has no field errors", "errors=nothing"},
		{"result.a?.b == nil && result.data.errors < 1", condition.Document, document(`{}`), nil, "data has no field errors", "a.b=nothing, data.errors=nothing"},
		{"result.errors <= baseline.web.errors", condition.Document, document(`{"errors":1}`), document(`{"web":[]}`), "baseline.web is a list, and has no field errors", "errors=1"},
		{"result[0] < 1", condition.Document, document(`{}`), nil, "the answer has no entry 0", "[0]=nothing"},
		{"result.errors < 1", condition.Document, document(`{}`), nil, "result.errors is missing or null", "errors=nothing"},
		{"len(result.errors) < 1", condition.Document, document(`{"errors":2}`), nil, "the condition can't compare or compute these values", "errors=2"},
		{"result == true", condition.Document, true, nil, "true", "true"},
		{"result.errors <= baseline.errors * 1.1", condition.Document, document(`{"errors":12}`), document(`{"errors":10}`), "false", "errors=12"},
		{"asInt(result.token) > 0", condition.Document, document(`{"token":"` + strings.Repeat("s", 40) + `"}`), nil, "needs a string with a whole number", "token=a string of 40 bytes"},
	} {
		parsed, err := condition.Parse(c.text, c.about)
		if err != nil {
			t.Errorf("%s: %v", c.text, err)
			continue
		}
		holds, err := parsed.Holds(c.answer, c.before)
		got := map[bool]string{false: "false", true: "true"}[holds]
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) || strings.Contains(got, "ssss") || parsed.UsesBaseline() != (c.before != nil) {
			t.Errorf("%s: %s, want %s; needs a baseline: %v", c.text, got, c.want, parsed.UsesBaseline())
		}
		if seen := condition.Describe(c.answer, parsed, parsed); seen != c.seen {
			t.Errorf("%s: people see %s, want %s", c.text, seen, c.seen)
		}
	}
}

// TestParse: a typing error is found before a condition is used, and so is everything that could take long.
func TestParse(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		text  string
		about condition.Answer
		want  string
	}{
		{"reslt[0] < 1", condition.Values, "unknown name reslt at character 1"},
		{"result[0] < ", condition.Values, "unexpected token EOF"},
		{"result < 1", condition.Values, "mismatched types"},
		{"result[0]", condition.Values, "expected bool"},
		{`result[0] < "1"`, condition.Values, "mismatched types"},
		{"len() > 0", condition.Values, "len needs an argument"},
		{"sum(1..1000000) > 1", condition.Values, "operator .. is not supported"},
		{`result.a matches "(a*)*b"`, condition.Document, "operator matches is not supported"},
		{"let a = result; a == a", condition.Document, "only comparisons"},
		{`repeat("x", 1000000) == ""`, condition.Document, "function repeat is not supported"},
		{"result in [result, result]", condition.Document, "a list must consist of constants"},
		{"all(result, result == result)", condition.Document, "result can't be used for each entry"},
		{"all(result, sum(result) > #)", condition.Values, "result can't be used for each entry"},
		{"all(result.a, # <= baseline.a)", condition.Document, "baseline can't be used for each entry of a list; compare the max, min or sum"},
		{"any([1, 2, 3], any([1, 2, 3], # == 4))", condition.Document, "any needs a list from the answer"},
		{`any(default(nil, "abcd"), true)`, condition.Document, "any needs a list from the answer"},
		{"all(result, $env.result == $env.result)", condition.Document, "$env is not supported"},
		{"result.delete()", condition.Document, "an answer has no functions"},
		{"result[result.a] == 1", condition.Document, "must be written as a constant"},
		{"", condition.Values, "unexpected token EOF"},
	} {
		if _, err := condition.Parse(c.text, c.about); err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("%s: %v, want %s", c.text, err, c.want)
		}
	}
}

// FuzzParse: no text makes the parser fail, and what it accepts can be evaluated.
func FuzzParse(f *testing.F) {
	for _, s := range []string{"result[0] < 0.01", "all(result, # < baseline[0])", "result.a?.b in [1, -2]", "sum(filter(result, # > 1)) ** 2 > 1 ? true : false"} {
		f.Add(s, `{"a":[1,"x",null]}`)
	}
	f.Fuzz(func(t *testing.T, text, document string) {
		if len(text) > 512 || len(document) > 1<<10 {
			return
		}
		var v any
		_ = json.Unmarshal([]byte(document), &v)
		for about, answer := range map[condition.Answer]any{condition.Values: []float64{1, 2}, condition.Number: 1.0, condition.Document: v} {
			if c, err := condition.Parse(text, about); err == nil {
				_, _ = c.Holds(answer, condition.BaselineParts(answer, c))
				if seen := condition.Describe(answer, c); len(seen) > 130 {
					t.Errorf("%d bytes are shown", len(seen))
				}
			}
		}
	})
}
