package report

import (
	"maps"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/fanout-io/fanout/internal/testing/problemtest"
)

// TestProblems_EachCauseInTheMetric: fanout_problems has one series for the problem, with its severity and its subject.
func TestProblems_EachCauseInTheMetric(t *testing.T) {
	for _, c := range problemtest.Cases(t, "../../../../..") {
		problems, registry := c.Problems(), prometheus.NewRegistry()
		registry.MustRegister(prometheus.CollectorFunc(func(ch chan<- prometheus.Metric) { collectProblems(ch, problems) }))
		families, err := registry.Gather()
		if err != nil || len(families) != 1 || families[0].GetName() != "fanout_problems" || len(families[0].GetMetric()) != 1 {
			t.Fatalf("%s: got %v, %v", c.Cause, families, err)
		}
		series, labels := families[0].GetMetric()[0], map[string]string{}
		for _, l := range series.GetLabel() {
			labels[l.GetName()] = l.GetValue()
		}
		p := problems[0]
		want := map[string]string{"cause": c.Cause, "severity": string(p.Severity), "group": p.Subject.Group, "site": p.Subject.Site}
		if !maps.Equal(labels, want) || series.GetGauge().GetValue() != 1 {
			t.Errorf("%s: got %v, want 1 for %v", c.Cause, series, want)
		}
	}
}
