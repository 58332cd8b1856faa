package rollout

import (
	"strings"
	"testing"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/pkg/catalog"
)

func TestLabelWarnings(t *testing.T) {
	ring := func(name string) map[string]string { return map[string]string{"ring": name} }
	r := &catalogv1.Rollout{
		Id: "r1", Items: []*catalogv1.RolloutItem{{Repository: "prod/web", Tag: "live"}},
		Plan: &catalogv1.Plan{AllGroups: true, Waves: []*catalogv1.Wave{
			{MatchLabels: ring("canary")}, {MatchLabels: ring("main")},
		}},
		Groups: []*catalogv1.RolloutGroup{
			{Group: "done", Phase: catalog.GroupSucceeded, Attempts: 1},
			{Group: "skipped", Wave: 1, Phase: catalog.GroupSkipped},
			{Group: "a", Wave: 1}, {Group: "b", Wave: 1}, {Group: "c", Wave: 1}, {Group: "d", Wave: 1},
		},
	}
	for _, c := range []struct{ groups, from, to, want string }{
		{"a", "main", "hold", "the labels of a change during rollout r1 of prod/web:live, which still follows the old " +
			"labels; to keep the release away, run: fanoutctl rollout skip r1 a"},
		{"a b", "main", "canary", "run: fanoutctl rollout skip r1 a && fanoutctl rollout skip r1 b"},
		{"a b c d", "main", "hold", "run for each group: fanoutctl rollout skip r1 GROUP"},
		{"done", "canary", "hold", "has already sent the release there"},
		{"outside", "hold", "main", "now sends the release there, too"},
		{"outside", "hold", "lab", ""},
		{"skipped", "main", "hold", ""},
		{"a", "hold", "main", ""},
		{"a", "hold", "hold", ""},
	} {
		before, after := map[string]map[string]string{}, map[string]map[string]string{}
		for g := range strings.FieldsSeq(c.groups) {
			before[g], after[g] = ring(c.from), ring(c.to)
		}
		got := strings.Join(warningsForRollout(r, before, after), "\n")
		if !strings.Contains(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s from %s to %s: got %q, want %q", c.groups, c.from, c.to, got, c.want)
		}
	}
}
