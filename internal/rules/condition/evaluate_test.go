package condition

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/expr-lang/expr"
)

func document(t *testing.T, text string) (v any) {
	t.Helper()
	if err := json.Unmarshal([]byte(text), &v); err != nil {
		t.Fatal(err)
	}
	return v
}

// TestHolds_NoData: a condition is neither true nor false where that depends on missing data, unless it tests for that.
func TestHolds_NoData(t *testing.T) {
	t.Parallel()
	nan := math.NaN()
	for _, c := range []struct {
		about                 Answer
		answer, before        any
		unknown, holds, fails []string
	}{{
		about: Values, answer: []float64{}, before: []float64{1},
		unknown: []string{"all(result, # < 1)", "any(result, # > 1)", "none(result, # > 1)", "one(result, # > 1)",
			"sum(result) < 1", "mean(result) < 1", "median(result) < 1", "max(result) != 1", "min(result) == 0",
			"max(result, baseline) < 2", "count(result, # > 1) == 0", "len(filter(result, # > 1)) == 0",
			"first(result) != 1", "last(result) == 1", "0 in result", "0 not in result", "!any(result, # > 1)",
			"result[0] < 1", "sum(result) <= sum(baseline)", "sum(result) > 1 ? false : true",
			"len(baseline) > 0 && all(result, # < 1)", "default(result[0], 0) == 0"},
		holds: []string{"len(result) == 0", "len(result) == 0 || all(result, # < 1)", "max(result) < 1 or len(result) < 1",
			"default(max(result), 0) < 1", "(first(result) ?? 0) < 1", "first(result) == nil", "isNil(last(result))",
			"len(result) == 0 ? true : result[0] < 1"},
		fails: []string{"len(result) > 0", "len(result) > 0 && sum(result) > 1", "all(result, # < 1) && len(result) > 0"},
	}, {
		about: Values, answer: []float64{0.5, nan}, before: []float64{nan},
		unknown: []string{"result[1] > 1", "result[1] != 1", "!(result[1] > 1)", "result[1] * 2 > 1", "abs(result[1]) > 1",
			"any(result, # > 1)", "all(result, # < 1)", "max(result) > 1", "min(result) > 1", "median(result) > 1",
			"sum(result) > 1", "mean(result) > 1", "count(result, # > 1) > 0", "isInf(result[1])", "1 in result",
			"result[0] > baseline[0] * 2", "(result[0] - 0.5) / 0 > 1", "all(filter(baseline, !isNaN(#)), # < 1)"},
		holds: []string{"isNaN(result[1]) || result[1] < 1", "result[1] < 1 || isNaN(result[1])", "any(result, # < 1)",
			"all(result, isNaN(#) || # < 1)", "max(filter(result, !isNaN(#))) < 1", "isNaN(sum(result))", "0.5 in result"},
		fails: []string{"!isNaN(result[1]) && result[1] > 1", "all(result, # > 1)", "result[0] > 1"},
	}, {
		about: Number, answer: nan, before: 1.0,
		unknown: []string{"result > 1", "result != baseline"},
		holds:   []string{"isNaN(result)"},
	}, {
		about: Document, before: document(t, `{}`),
		answer: document(t, `{"ok":true,"null":null,"none":[],"rate":"NaN","nulls":[1,null],"pods":[{"app":"db","ready":true}]}`),
		unknown: []string{"result.failed", "result.null", "!result.failed", `result.state == "bad"`, `result.null != "bad"`,
			`result.state in ["bad"]`, `result.state not in ["bad"]`, `result.state contains "bad"`, `"bad" in result.null`,
			"any(result.none, .bad)", "result.a?.b == 1", "result.errors == baseline.errors", "result.ok != baseline.ok",
			"all(result.none, .ok)", "any(result.pods, .crashed == true)", "max(result.nulls) < 2", "!isNaN(result.x)",
			`all(filter(result.pods, .app == "web"), .ready)`, "asFloat(result.rate) > 1", "sum(result.pods, .errors) < 1",
			"result.ok && result.errors != 1", "result.data.error == nil"},
		holds: []string{"result.error == nil", "nil == result.null", "result.a?.b.c == nil", "(result.errors ?? 0) == 0",
			`result.state in ["ok", nil]`, "result.ok || result.failed", "len(result.none) == 0", `"error" not in result`,
			"len(filter(result.pods, !.ready)) == 0", "none(result.pods, .crashed ?? false)",
			"none(result.none, .bad)", "count(result.none, .bad) == 0", "len(filter(result.none, .bad)) == 0",
			`"bad" not in result.none`},
		fails: []string{"result.error != nil", "result.state != nil && result.state == 1", "count(result.pods, !.ready) > 0"},
	}} {
		for want, texts := range map[string][]string{"unknown": c.unknown, "true": c.holds, "false": c.fails} {
			for _, text := range texts {
				parsed, err := Parse(text, c.about)
				if err != nil {
					t.Errorf("%s: %v", text, err)
					continue
				}
				holds, err := parsed.Holds(c.answer, c.before)
				got := fmt.Sprint(holds)
				if errors.As(err, new(*NoDataError)) {
					got = "unknown"
				} else if err != nil {
					got = err.Error()
				}
				if got != want {
					t.Errorf("%s for %v: %s, want %s", text, c.answer, got, want)
				}
			}
		}
	}
}

// TestHolds_LikeTheLibrary: where no data is missing, a condition means what it does in expr-lang.
func TestHolds_LikeTheLibrary(t *testing.T) {
	t.Parallel()
	rnd := rand.New(rand.NewPCG(1, 2))
	pick := func(list ...string) string { return list[rnd.IntN(len(list))] }
	number := func() string {
		return fmt.Sprintf(pick("%s", "-%s", "+%s", "abs(%s)", "round(%s)", "ceil(%s)", "floor(%s)", "%s * 2", "%s / 2", "%s + 1",
			"%s - 0.5", "%s ** 2", "%s ^ 2", "max(%s, 2)", "(%s ?? 7)", "(result.ok ? %s : 1)"),
			pick("1", "2.5", "result.n", "result?.n", "result.list[0]", "result.list[-1]", "(len(result.list) % 2)", "len(result.s)",
				"sum(result.list)", "mean(result.list)", "median(result.list)", "min(result.list)", "max(result.list)",
				"first(result.list)", "last(result.list)", "count(result.list, # > 1)", "sum(result.pods, .n * 2)",
				"len(filter(result.pods, .ok))", "count(result.flags)", "first(result.pods).n"))
	}
	test := func() string {
		return pick(number()+pick(" < ", " <= ", " > ", " >= ", " == ", " != ")+number(), "0 < "+number()+" < 3",
			number()+pick(" in ", " not in ")+pick("[1, 2.5, -1]", "result.list"), "result.ok", `"n" in result`,
			"result.s "+pick("contains", "startsWith", "endsWith", "==", "<")+pick(` "ab"`, ` "b"`, ` "abc"`),
			pick("all", "any", "none", "one")+pick("(result.list, # > 1)", "(result.pods, .ok)", "(result.pods, any(.l, # > 1) && .ok)"))
	}
	answer := document(t, `{"n":1,"ok":true,"s":"abc","list":[2.5,1,-3,4],"flags":[true,false],
		"pods":[{"n":1,"ok":false,"l":[1,2]},{"n":2,"ok":true,"l":[3]}]}`)
	for range 1500 {
		text := fmt.Sprintf(pick("%s && %s", "%s || %s", "not (%s) and %s", "%s or !(%s)", "(%s) == (%s)"), test(), test())
		want, err := expr.Eval(text, map[string]any{resultName: answer})
		if err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		c, err := Parse(text, Document)
		if err != nil {
			t.Fatalf("%s: %v", text, err)
		}
		if got, err := c.Holds(answer, nil); err != nil || got != want {
			t.Fatalf("%s: %v, %v; want %v", text, got, err, want)
		}
	}
}
