package view_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/pkg/view"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestRollout_Metric: people see what a gate demands, and its answers.
func TestRollout_Metric(t *testing.T) {
	t.Parallel()
	doc := shown(func(r *catalogv1.Rollout) {
		c := r.Plan.Waves[1].After[0].GetCheck()
		c.Query, c.SuccessCondition, c.FailureCondition, c.Count, c.FailureLimit = "errors", "result[0] <= baseline[0]", "result[0] > 9", 5, 1
		r.Waves[1].Gates = []*catalogv1.RolloutGate{{After: true, Result: "waiting", Attempts: 4, Detail: "result 1, baseline 2", Good: 1, Bad: 1,
			Took: durationpb.New(120 * time.Millisecond), Waited: durationpb.New(90 * time.Second), Answers: []*catalogv1.GateAnswer{
				{Value: "12", Baseline: "2", Verdict: "bad"}, {Value: "3", Baseline: "2"}, {Value: "1", Baseline: "2", Verdict: "good", At: r.Started}}}}
		r.Waves[1].Gates[0].At = r.Started
	})
	if text := strings.Join(strings.Fields(doc.Text(view.Style{})), " "); strings.Contains(text, "; 1, last response") {
		t.Errorf("the last answer is there twice: %s", text)
	}
	const want = "after the wave: check http://metrics.internal/ok?app=web (success if result[0] <= baseline[0], failure if result[0] > 9): " +
		"waiting, called 4 times, 2 of 5 answers, earlier: 12 (bad); 3 (undecided), last response: result 1, baseline 2, 28m30s left"
	if text := strings.Join(strings.Fields(doc.Text(view.Style{})), " "); !strings.Contains(text, want) {
		t.Errorf("not in the text: %s\n%s", want, text)
	}
}

// TestRollout_MetricTimedOut: a gate that changed after its last answer shows that answer exactly once.
func TestRollout_MetricTimedOut(t *testing.T) {
	t.Parallel()
	for detail, want := range map[string]string{
		"result 3":   "called 2 times, last response: result 3",
		"status 503": "called 2 times, earlier: 3 (undecided), last response: status 503",
	} {
		doc := shown(func(r *catalogv1.Rollout) {
			r.Plan.Waves[1].After[0].GetCheck().SuccessCondition = "result[0] < 1"
			r.Waves[1].Gates = []*catalogv1.RolloutGate{{
				After: true, Result: "failed", Attempts: 2, Detail: detail, At: timestamppb.New(r.Started.AsTime().Add(time.Minute)),
				Answers: []*catalogv1.GateAnswer{{Value: "3", At: r.Started}},
			}}
		})
		if text := strings.Join(strings.Fields(doc.Text(view.Style{})), " "); !strings.Contains(text, want) {
			t.Errorf("not in the text: %s\n%s", want, text)
		}
	}
}

// TestRollout_Baseline: the gate that measures a baseline reads as what it is, and not as a check that must pass.
func TestRollout_Baseline(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		state *catalogv1.RolloutGate
		want  string
	}{
		{&catalogv1.RolloutGate{Result: "passed", Attempts: 1, Detail: "baseline errors=2", Answers: []*catalogv1.GateAnswer{{Value: "errors=2"}}},
			"before the wave: baseline of http://h: errors=2"},
		{&catalogv1.RolloutGate{Result: "waiting", Attempts: 2, Detail: "status 503"}, "before the wave: baseline of http://h: waiting, called 2 times, last response: status 503"},
		{&catalogv1.RolloutGate{Result: "passed", Attempts: 2, Detail: "status 503", By: "ann", Skipped: "it is new"}, "before the wave: baseline of http://h: skipped by ann: it is new"},
	} {
		doc := shown(func(r *catalogv1.Rollout) {
			r.Plan.Waves[1].Before = []*catalogv1.Gate{{Kind: &catalogv1.Gate_Check{Check: &catalogv1.Check{Url: "http://h", Baseline: "measure"}}}}
			r.Waves[1].Gates = []*catalogv1.RolloutGate{c.state}
		})
		if text := strings.Join(strings.Fields(doc.Text(view.Style{})), " "); !strings.Contains(text, c.want) {
			t.Errorf("not in the text: %s\n%s", c.want, text)
		}
		if g := doc.Waves[1].Gates[0]; g.Kind != "baseline" || g.Metric != nil {
			t.Errorf("%+v", g)
		}
	}
}

// TestRollout_WithoutBaseline: a later check says that it is skipped if a person continues without its baseline, before and
// after that.
func TestRollout_WithoutBaseline(t *testing.T) {
	t.Parallel()
	const check = "after the wave: check http://h (success if result.errors <= baseline.errors)"
	for _, c := range []struct {
		state *catalogv1.RolloutGate
		want  string
	}{
		{&catalogv1.RolloutGate{Result: "waiting"}, check + " "},
		{&catalogv1.RolloutGate{Result: "waiting", Attempts: 2, Detail: "status 500"}, check + ": will be skipped, too, if you continue without the baseline"},
		{&catalogv1.RolloutGate{Result: "failed", Attempts: 2, Detail: "status 500"}, check + ": will be skipped, too, if you continue without the baseline"},
		{&catalogv1.RolloutGate{Result: "passed", Attempts: 2, By: "ann", Skipped: "metrics are down"}, check + ": will be skipped, since there is no baseline"},
		{&catalogv1.RolloutGate{Result: "passed", Attempts: 1, Detail: "baseline errors=2"}, check + " "},
	} {
		doc := shown(func(r *catalogv1.Rollout) {
			r.Plan.Waves[1].Before = []*catalogv1.Gate{{Kind: &catalogv1.Gate_Check{Check: &catalogv1.Check{Url: "http://h", Baseline: "measure"}}}}
			r.Plan.Waves[1].After = []*catalogv1.Gate{{Kind: &catalogv1.Gate_Check{Check: &catalogv1.Check{Url: "http://h", Baseline: "compare",
				SuccessCondition: "result.errors <= baseline.errors"}}}}
			r.Waves[1].Gates = []*catalogv1.RolloutGate{c.state}
		})
		if text := strings.Join(strings.Fields(doc.Text(view.Style{})), " ") + " "; !strings.Contains(text, c.want) {
			t.Errorf("%v: not in the text: %s\n%s", c.state, c.want, text)
		}
	}
}
