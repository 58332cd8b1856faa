package catalog_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/pkg/catalog"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestApproval_AskedAgain: after a rejected rollout is resumed, its gate waits for another decision, without the reason of
// the last one.
func TestApproval_AskedAgain(t *testing.T) {
	t.Parallel()
	s := newStage()
	s.run(t, "hq found e1")
	steer := func(verb, reason string) *catalogv1.Change {
		return &catalogv1.Change{Kind: &catalogv1.Change_SteerRollout{SteerRollout: &catalogv1.SteerRollout{Id: "r1", Verb: verb, Reason: reason}}}
	}
	for _, c := range []*catalogv1.Change{s.start(t, strings.Fields("r1 web:v=A one(hq;before=approval)")),
		steer(catalog.SteerReject, "not on Friday"), steer(catalog.SteerResume, "")} {
		if err := s.atNewest(t, c); err != nil {
			t.Fatal(err)
		}
	}
	r := s.machine("hq").Snapshot().Rollout("r1")
	if g := r.Waves[0].Gates[0]; g.Result != catalog.GateWaiting || g.By != "" || g.Detail != "" || !strings.Contains(fmt.Sprint(r.Steps), "not on Friday") {
		t.Errorf("%v", r)
	}
}

// TestPolicy_Approval: where a policy requires an approval, no group below headquarters, and none that joins, gets a
// release before one.
func TestPolicy_Approval(t *testing.T) {
	t.Parallel()
	s := newStage()
	s.run(t, "hq found e1")
	policy := &catalogv1.Policy{Name: "releases", Repositories: []string{"web"}, Delivery: catalog.DeliveryStaged, Approval: catalog.ApprovalRequired}
	set := &catalogv1.Change{Kind: &catalogv1.Change_SetPolicies{SetPolicies: &catalogv1.SetPolicies{Policies: []*catalogv1.Policy{policy}}}}
	if out := s.apply(s.machine("hq"), set); !strings.Contains(out, "upgrade all members of headquarters first") {
		t.Error(out)
	}
	policy.Delivery = catalog.DeliveryCascade
	if err := s.atNewest(t, set); err == nil || !strings.Contains(err.Error(), "write delivery staged") {
		t.Errorf("with delivery cascade: %v", err)
	}
	policy.Delivery = catalog.DeliveryStaged
	if err := s.atNewest(t, set); err != nil {
		t.Fatal(err)
	}
	for i, tc := range []struct {
		refs, waves string
		pattern     string // of the first wave
		refused     string // the wave
	}{
		{"web:v=A", "one(hq/a)", "", "one"},
		{"web:v=A", "one(hq/a;before=check)", "", "one"},
		{"web:v=A", "one(hq/a;after=approval) two(hq/b)", "", "one"},
		{"web:v=A", "one(hq) two(hq/b)", "", "two"},
		{"api:v=A web:v=A", "one(hq/a)", "", "one"},
		{"web:v=A", "one(hq;after=approval) two(hq/b)", "hq{,/b}", "one"},
		{"api:v=A", "one(hq/a)", "", ""},
		{"web:v=A", "one(hq/a;before=check,approval) two(hq/b)", "", ""},
		{"web:v=B", "one(hq;after=approval) two(hq/b) three(hq/a)", "hq", ""},
	} {
		start := s.start(t, strings.Fields(fmt.Sprintf("r%d %s %s supersede", i, tc.refs, tc.waves)))
		if tc.pattern != "" {
			start.GetStartRollout().Rollout.Plan.Waves[0].Patterns = []string{tc.pattern}
		}
		start.GetStartRollout().Rollout.Plan.Name = "fast"
		dry, err := s.machine("hq").Snapshot().CheckStart(start.GetStartRollout(), "ann"), s.atNewest(t, start)
		if fmt.Sprint(dry) != fmt.Sprint(err) || (err == nil) != (tc.refused == "") {
			t.Errorf("%s %s: the dry run says %v, the start %v", tc.refs, tc.waves, dry, err)
			continue
		}
		want := fmt.Sprintf("web:v: the policy releases requires an approval, and the plan fast has none before wave %q: add gates", tc.refused)
		if err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("%s %s: %v", tc.refs, tc.waves, err)
		}
	}
}
