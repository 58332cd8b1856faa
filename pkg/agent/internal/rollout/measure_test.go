package rollout

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// metricsServer answers queries like the API of Prometheus: the query is the name of an answer. At the time when the
// wave opened, the answer is another one.
func metricsServer(t *testing.T, opened time.Time) *httptest.Server {
	vector := func(values ...string) string {
		var list []string
		for _, v := range values {
			list = append(list, `{"metric":{"secret":"x"},"value":[1.5,"`+v+`"]}`)
		}
		return `{"status":"success","data":{"resultType":"vector","result":[` + strings.Join(list, ",") + `]}}`
	}
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/prefix/api/v1/query" {
			http.Error(w, "secret", http.StatusNotFound)
			return
		}
		answers := map[string]string{
			"errors": vector("0.002"), "two": vector("0.1", "NaN"), "none": vector(),
			"scalar(errors)": `{"status":"success","data":{"resultType":"scalar","result":[1.5,"0.002"]}}`,
			"errors[1m]":     `{"status":"success","data":{"resultType":"matrix","result":[{"values":[[1,"3"],[2,"4"]]}]}}`,
			"histogram":      `{"status":"success","data":{"resultType":"vector","result":[{"histogram":[1,{}]}]}}`,
			"string":         `{"status":"success","data":{"resultType":"string","result":[1,"secret"]}}`,
			"page":           `<html>secret</html>`,
			"nan":            vector("NaN"),
			"store down":     strings.Replace(vector("0"), "{", `{"warnings":["store secret is down"],`, 1),
			"partial":        strings.Replace(vector("0"), "{", `{"isPartial":true,`, 1),
			"hint":           strings.Replace(vector("0"), "{", `{"warnings":["PromQL info: not a counter"],"infos":["x"],`, 1),
			"down before":    vector("0"),
			"huge":           vector(strings.Repeat("1", maxSeriesBytes)),
		}
		if at := r.URL.Query().Get("time"); at != "" {
			if at != opened.Format(time.RFC3339Nano) {
				t.Errorf("the baseline is asked for %s", at)
			}
			answers["errors"], answers["two"] = vector("0.001"), vector()
			answers["down before"] = answers["store down"]
		}
		if text, ok := answers[r.URL.Query().Get("query")]; ok {
			_, _ = io.WriteString(w, text)
			return
		}
		w.WriteHeader(http.StatusBadRequest)
		_, _ = io.WriteString(w, `{"status":"error","errorType":"bad_data","error":"secret"}`)
	}))
	t.Cleanup(s.Close)
	return s
}

// TestMeasure_Prometheus: queries are judged like in Argo Rollouts, and people see only numbers and causes.
func TestMeasure_Prometheus(t *testing.T) {
	t.Parallel()
	opened := time.Date(2026, 5, 1, 12, 0, 0, 0, time.UTC)
	s := metricsServer(t, opened)
	r := &catalogv1.Rollout{Waves: []*catalogv1.RolloutWave{{Opened: timestamppb.New(opened)}}}
	for _, c := range []struct{ query, success, failure, want string }{
		{"errors", "result[0] < 0.01", "", "good: result 0.002"},
		{"errors", "result[0] < 0.001", "", "bad: result 0.002: the success condition does not hold"},
		{"errors", "", "result[0] > 0.01", "good: result 0.002"},
		{"errors", "result[0] < 1", "result[0] > 0.001", "bad: result 0.002: the failure condition holds"},
		{"errors", "result[0] < 0.001", "result[0] > 0.01", ": result 0.002: neither condition holds"},
		{"errors", "result[0] <= baseline[0] * 3", "", "good: result 0.002, baseline 0.001"},
		{"errors", "result[0] <= baseline[0]", "", "bad: result 0.002, baseline 0.001: the success condition does not hold"},
		{"two", "result[0] < baseline[0]", "", "no answer: the query returned no value for the baseline; if that means 0"},
		{"two", "result[0] < 1 && isNaN(result[1])", "", "good: result 0.1, NaN"},
		{"none", "len(result) == 0 || result[0] < 1", "", "good: result no value"},
		{"none", "result[0] < 1", "", "no answer: the query returned no value; if that means 0, end it with: or vector(0)"},
		{"store down", "result[0] < 1", "", "no answer: the answer has warnings or is partial: a store may be down (no data: inconclusive)"},
		{"partial", "result[0] < 1", "", "no answer: the answer has warnings"},
		{"down before", "result[0] <= baseline[0]", "", "no answer: the baseline: the answer has warnings"},
		{"hint", "result[0] < 1", "", "good: result 0"},
		{"none", "all(result, # < 1)", "", "no answer: the query returned no value; if that means 0, end it with: or vector(0) (no data: inconclusive)"},
		{"none", "", "any(result, # > 1)", "no answer: the query returned no value"},
		{"two", "", "result[0] > mean(baseline) + 1", "no answer: the query returned no value for the baseline"},
		{"nan", "", "result[0] > 1", "no answer: result[0] has NaN; if that is expected, test for it with isNaN (no data: inconclusive)"},
		{"nan", "result[0] < 1", "", "no answer: result[0] has NaN"},
		{"two", "result[0] < 1", "result[1] > 1", "no answer: result[1] has NaN"},
		{"nan", "isNaN(result[0]) || result[0] < 1", "result[0] >= 1", "good: result NaN"},
		{"none", "len(result) == 0 || all(result, # < 1)", "any(result, # > 5)", "good: result no value"},
		{"none", "", "len(result) == 0 || max(result) > 5", "bad: result no value"},
		{"scalar(errors)", "result < 0.01", "", "good: result 0.002"},
		{"errors", "result < 0.01", "", "no answer: the condition does not fit the answer: invalid operation: <"},
		{"errors[1m]", "all(result, # < 5)", "", "good: result 3, 4"},
		{"histogram", "result[0] < 1", "", "no answer: the query returns no numbers"},
		{"string", "result[0] < 1", "", "no answer: the query returns no numbers"},
		{"page", "result[0] < 1", "", "no answer: the answer is not that of a Prometheus server"},
		{"huge", "result[0] < 1", "", "no answer: the answer has more than 1024 KiB"},
		{"erors", "result[0] < 1", "", "no answer: status 400: the query is not valid"},
	} {
		check := &catalogv1.Check{Url: s.URL + "/prefix/", Query: c.query, SuccessCondition: c.success, FailureCondition: c.failure}
		answer, detail := measure(t.Context(), newMeasureClient(nil, []string{s.URL}), r, check, false /* isDuring */, maxAttemptTime)
		got := "no answer: " + detail
		if answer != nil {
			got = answer.Verdict + ": " + detail
		}
		if !strings.HasPrefix(got, c.want) || strings.Contains(got, "secret") || len(got) > 400 {
			t.Errorf("%s, %s, %s: %s, want %s", c.query, c.success, c.failure, got, c.want)
		}
	}
}

// TestTryChecks: what the gates can't judge is found before the rollout starts: also a query without a value, and a
// condition that needs more values. What the conditions decide now does not matter.
func TestTryChecks(t *testing.T) {
	t.Parallel()
	s := metricsServer(t, time.Time{})
	gate := func(query, success string) *catalogv1.Gate {
		return &catalogv1.Gate{Kind: &catalogv1.Gate_Check{Check: &catalogv1.Check{Url: s.URL + "/prefix", Query: query, SuccessCondition: success}}}
	}
	p := &catalogv1.Plan{Waves: []*catalogv1.Wave{
		{Name: "a", Before: []*catalogv1.Gate{approval(), checkGate(time.Second, time.Second), gate("erors", "result[0] < 1")}, After: []*catalogv1.Gate{gate("none", "len(result) == 0 || result[0] < 1")}},
		{Name: "b", After: []*catalogv1.Gate{gate("erors", "result[0] < 1"), gate("errors", "result[0] < 0"), gate("errors", "result < 1")}},
		{Name: "c", After: []*catalogv1.Gate{gate("none", "result[0] <= baseline[0] * 1.1"), gate("errors", "result[1] < 1"), gate("errors", "result[0] < baseline[0]")}},
	}}
	got := TryChecks(t.Context(), nil, config.Rollouts{Checks: []string{s.URL}}, p)
	want := []string{"a: status 400: the query is not valid", "b: the condition does not fit the answer", "c: the condition names more values than there are",
		"c: the query returned no value; if that means 0, end it with: or vector(0)"}
	for i := range max(len(got), len(want)) {
		wave, why, _ := strings.Cut(want[min(i, len(want)-1)], ": ")
		if len(got) != len(want) || !strings.HasPrefix(got[i], "the gate of wave "+wave+" can't judge "+s.URL+"/prefix now: "+why) {
			t.Fatalf("%q, want %q", got, want)
		}
	}
}

// TestMeasure_HTTP: of a JSON document, people see only the parts that the conditions name.
func TestMeasure_HTTP(t *testing.T) {
	t.Parallel()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/health":
			_, _ = io.WriteString(w, `{"ok":true,"errors":3,"password":"secret"}`)
		case "/page":
			_, _ = io.WriteString(w, `secret`)
		case "/endless":
			for r.Context().Err() == nil {
				if _, err := w.Write(make([]byte, 1<<16)); err != nil {
					return
				}
			}
		default:
			w.WriteHeader(http.StatusServiceUnavailable)
			_, _ = io.WriteString(w, `{"ok":true}`)
		}
	}))
	defer s.Close()
	for _, c := range []struct{ path, condition, want string }{
		{"/health", "result.ok && result.errors < 5", "good: result ok=true, errors=3"},
		{"/health", "result.errors == 0", "bad: result errors=3: the success condition does not hold"},
		{"/health", "result.erors == 0", "no answer: result.erors is missing or null; if that is expected, give it a default with ?? (no data: inconclusive)"},
		{"/page", "result.ok", "no answer: the answer is not valid JSON"},
		{"/endless", "result.ok", "no answer: the answer has more than 64 KiB"},
		{"/", "result.ok", "no answer: status 503"},
	} {
		check := &catalogv1.Check{Url: s.URL + c.path, SuccessCondition: c.condition}
		answer, detail := measure(t.Context(), newMeasureClient(nil, []string{s.URL}), nil, check, false /* isDuring */, maxAttemptTime)
		got := "no answer: " + detail
		if answer != nil {
			got = answer.Verdict + ": " + detail
		}
		if got != c.want {
			t.Errorf("%s %s: %s, want %s", c.path, c.condition, got, c.want)
		}
	}
	check := &catalogv1.Check{Url: s.URL + "/health", SuccessCondition: "result.ok"}
	for _, allowed := range [][]string{nil, {}, {"http://metrics.example.com"}} {
		if answer, detail := measure(t.Context(), newMeasureClient(nil, allowed), nil, check, false /* isDuring */, maxAttemptTime); answer != nil || !strings.Contains(detail, "is not in rollouts.checks") {
			t.Errorf("with the list %v: %v, %s", allowed, answer, detail)
		}
	}
}

// TestRollouts_Baseline: the gates of all waves compare with the time at which the first group got the release. Its
// content had arrived long after the start.
func TestRollouts_Baseline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd", "hq/hn")
		defer func() { f.stop() }()
		f.level = catalog.GateLevel
		var mu sync.Mutex
		var asked []string
		f.answer = func(r *http.Request) (*http.Response, error) {
			if at := r.URL.Query().Get("time"); at != "" {
				mu.Lock()
				asked = append(asked, at)
				mu.Unlock()
			}
			return &http.Response{StatusCode: 200, Body: io.NopCloser(strings.NewReader(
				`{"status":"success","data":{"resultType":"vector","result":[{"value":[1,"1"]}]}}`))}, nil
		}
		gate := func() []*catalogv1.Gate {
			g := checkGate(time.Minute, time.Hour)
			g.GetCheck().Query, g.GetCheck().SuccessCondition = "errors", "result[0] <= baseline[0]"
			return []*catalogv1.Gate{g}
		}
		f.start(&catalogv1.Wave{Name: "one", Groups: []string{"hq/gd"}, Soak: durationpb.New(time.Hour), After: gate()},
			&catalogv1.Wave{Name: "two", Groups: []string{"hq/hn"}, Before: gate(), Soak: durationpb.New(time.Hour), After: gate()})
		time.Sleep(3 * time.Hour)
		r := f.await(catalog.RolloutSucceeded, 5*time.Hour, "hq/gd", "hq/hn")
		if took := r.GetGroups()[0].GetReleased().AsTime().Sub(r.GetStarted().AsTime()); took < 3*time.Hour {
			t.Errorf("released after %v", took)
		}
		want := r.GetGroups()[0].GetReleased().AsTime().Format(time.RFC3339Nano)
		if mu.Lock(); len(asked) != 3 || asked[0] != want || asked[1] != want || asked[2] != want {
			t.Errorf("asked for %q, want %s", asked, want)
		}
		mu.Unlock()
	})
}

// TestRollouts_Measured: a gate passes with as many answers as it needs, continues with a new root, and fails with one
// bad answer too many. The answers stay in the record, also when the gate is repeated.
func TestRollouts_Measured(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd")
		defer func() { f.stop() }()
		f.level = catalog.GateLevel
		values, asked := []int{1, 9, 2, 9, 3, 4, 4, 4}, 0
		f.answer = func(*http.Request) (*http.Response, error) {
			if asked++; asked == 2 {
				return nil, io.ErrUnexpectedEOF // repeated soon, and not counted
			}
			value := values[0]
			values = values[1:]
			body := fmt.Sprintf(`{"status":"success","data":{"resultType":"vector","result":[{"value":[1,"%d"]}]}}`, value)
			return &http.Response{StatusCode: 200, Body: io.NopCloser(strings.NewReader(body))}, nil
		}
		gate := checkGate(time.Minute, time.Hour)
		c := gate.GetCheck()
		c.Query, c.SuccessCondition, c.Count, c.FailureLimit = "errors", "result[0] < 5", 4, 1
		f.start(&catalogv1.Wave{Name: "w", Groups: []string{"hq/gd"}, After: []*catalogv1.Gate{gate}})
		state := func() *catalogv1.RolloutGate { return f.catalog().Rollout("r1").GetWaves()[0].GetGates()[0] }
		f.await(catalog.RolloutRunning, time.Minute, "hq/gd")
		begin := time.Now()
		for len(f.catalog().Rollout("r1").GetWaves()[0].GetGates()) == 0 || state().GetGood()+state().GetBad() < 2 {
			f.follow("hq/gd")
			if time.Sleep(time.Second); time.Since(begin) > 80*time.Second {
				t.Fatalf("a failed request is not repeated soon: %v", state())
			}
		}
		f.elect()
		begin = time.Now()
		r := f.await(catalog.RolloutPaused, 5*time.Minute, "hq/gd")
		if took := time.Since(begin); took < 110*time.Second {
			t.Errorf("the new root asked twice within %v", took)
		}
		if !strings.Contains(r.GetReason(), "failed: result 9: the success condition does not hold") {
			t.Error(r.GetReason())
		}
		if g := state(); len(g.GetAnswers()) != 4 || g.GetAnswers()[3].GetValue() != "9" || g.GetAnswers()[3].GetVerdict() != catalog.AnswerBad {
			t.Errorf("the record has %v", g.GetAnswers())
		}
		f.steer(catalog.SteerResume, "")
		f.await(catalog.RolloutSucceeded, 5*time.Minute, "hq/gd")
		if g := state(); g.GetGood() != 4 || g.GetBad() != 0 || len(g.GetAnswers()) != 8 {
			t.Errorf("at the end: %v", g)
		}
	})
}

// TestMeasure_DuringWithoutData: a release without metrics gets no advice that would let it pass.
func TestMeasure_DuringWithoutData(t *testing.T) {
	t.Parallel()
	s := metricsServer(t, time.Time{})
	check := &catalogv1.Check{Url: s.URL + "/prefix/", Query: "none", SuccessCondition: "result[0] < 1"}

	answer, detail := measure(t.Context(), newMeasureClient(nil, []string{s.URL}), nil, check, true /* isDuring */, maxAttemptTime)
	if answer != nil || detail != "the query returned no value"+inconclusive {
		t.Errorf("got the answer %v: %s", answer, detail)
	}
}
