package rollout

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// baselineGates returns a gate that measures a baseline, and one that compares with it.
func baselineGates(url, success string) (measure, compare *catalogv1.Gate) {
	measure, compare = checkGate(time.Minute, time.Hour), checkGate(time.Minute, time.Hour)
	m, c := measure.GetCheck(), compare.GetCheck()
	m.Url, m.Baseline = url, catalog.BaselineMeasure
	c.Url, c.Baseline, c.SuccessCondition = url, catalog.BaselineCompare, success
	return measure, compare
}

// TestMeasureBaseline: only what the conditions compare is kept, and only if they can judge it.
func TestMeasureBaseline(t *testing.T) {
	t.Parallel()
	document := `{"errors":2,"password":"secret","pods":[` + strings.Repeat(`{"restarts":1},`, 200) + `{"restarts":4}],"names":["` + strings.Repeat("n", 3000) + `"]}`
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/health" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		_, _ = io.WriteString(w, document)
	}))
	defer s.Close()
	for _, c := range []struct{ path, condition, want, kept string }{
		{"/health", "result.errors <= baseline.errors * 1.1", "baseline errors=2", `{"errors":2}`},
		{"/health", "result.errors < baseline.errors", "baseline errors=2", `{"errors":2}`}, // it does not hold now, which says nothing
		{"/health", "result.pods[-1].restarts <= baseline.pods[-1].restarts", "baseline pods[-1].restarts=4", `{"pods":[{"restarts":4}]}`},
		{"/health", "result.errors <= baseline.erors", "baseline erors=nothing: ", ""},
		{"/health", "len(result.names) == len(baseline.names)", "the conditions compare 3014 bytes of the answer, more than 2048; name single values", ""},
		{"/", "result.errors <= baseline.errors", "status 503", ""},
	} {
		measure, compare := baselineGates(s.URL+c.path, c.condition)
		_, other := baselineGates(s.URL+"/other", "result.x == baseline.x")
		p := &catalogv1.Plan{Waves: []*catalogv1.Wave{{Name: "a", Before: []*catalogv1.Gate{measure}}, {Name: "b", After: []*catalogv1.Gate{approval(), compare, other}}}}
		answer, detail := measureBaseline(t.Context(), newMeasureClient(nil, []string{s.URL}), p, measure.GetCheck(), maxAttemptTime)
		if !strings.HasPrefix(detail, c.want) || string(answer.GetDocument()) != c.kept || (answer == nil) != (c.kept == "") {
			t.Errorf("%s: %s, and %s is kept; want %s, %s", c.condition, detail, answer.GetDocument(), c.want, c.kept)
		}
		warnings := strings.Join(TryChecks(t.Context(), nil, config.Rollouts{Checks: []string{s.URL}}, &catalogv1.Plan{Waves: p.GetWaves()[:1]}), "\n")
		if warnings != "" {
			t.Errorf("%s: the gate that measures is tried, too: %s", c.condition, warnings)
		}
		other.GetCheck().Url = s.URL + "/health"
		other.GetCheck().SuccessCondition = "result.errors >= baseline.errors"
		warnings = strings.Join(TryChecks(t.Context(), nil, config.Rollouts{Checks: []string{s.URL}}, p), "\n")
		if c.kept == "" && !strings.Contains(warnings, "the gate of wave b can't judge "+s.URL+c.path+" now: "+c.want) || c.kept != "" && warnings != "" {
			t.Errorf("%s: before the start: %q", c.condition, warnings)
		}
	}
}

// TestRollouts_DocumentBaseline: the gates of all waves compare a JSON document with the one before the release, also
// under a new root.
func TestRollouts_DocumentBaseline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := fakes(t, "hq/gd", "hq/hn")
		defer func() { f.stop() }()
		f.level = catalog.GateLevel
		f.answer = func(*http.Request) (*http.Response, error) {
			errors := 2
			switch {
			case f.shownAt("hq/hn") == digestNew:
				errors = 5
			case f.shownAt("hq/gd") == digestNew:
				errors = 4
			}
			return &http.Response{StatusCode: 200, Body: io.NopCloser(strings.NewReader(fmt.Sprintf(`{"errors":%d}`, errors)))}, nil
		}
		measure, compare := baselineGates("http://web.internal/health", "result.errors <= baseline.errors * 2")
		f.start(&catalogv1.Wave{Name: "one", Groups: []string{"hq/gd"}, Before: []*catalogv1.Gate{measure}, After: []*catalogv1.Gate{compare}},
			&catalogv1.Wave{Name: "two", Groups: []string{"hq/hn"}, Before: []*catalogv1.Gate{approval()}, After: []*catalogv1.Gate{compare}})
		f.await(catalog.RolloutAwaitingApproval, time.Hour, "hq/gd", "hq/hn")
		f.elect()
		f.steer(catalog.SteerApprove, "")
		r := f.await(catalog.RolloutPaused, time.Hour, "hq/gd", "hq/hn")
		const want = "wave two: check http://web.internal/health failed: result errors=5, baseline errors=2: the success condition does not hold"
		if r.GetReason() != want {
			t.Errorf("%s, want %s", r.GetReason(), want)
		}
		if a := r.GetWaves()[0].GetGates()[1].GetAnswers(); len(a) != 1 || a[0].GetValue() != "errors=4" || a[0].GetBaseline() != "errors=2" {
			t.Errorf("the record of the first wave has %v", a)
		}
	})
}
