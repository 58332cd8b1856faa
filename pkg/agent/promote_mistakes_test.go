package agent

import (
	"fmt"
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestPromote_AfterPush: waves come too late for a push that is not staged. Both the start and the rollback say so.
func TestPromote_AfterPush(t *testing.T) { inWorld(t, testPromoteAfterPush) }

func testPromoteAfterPush(t *testing.T) {
	c := startTwoCities(t)
	const ref = "shop/web:stable"
	good := c.hq.push(ref, image(1<<10, 3))
	c.sz.waitServes(ref, good)
	c.sz.waitServes(ref, c.hq.push(ref, image(1<<10, 4)))
	got, err := c.hq.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: []string{ref}})
	must(t, err)
	must(t, checkContains(fmt.Sprint(got.GetWarnings()), "waves protect nothing", "delivery: staged"))
	p := startedRollout{c.hq, got.GetRollout().GetId()}
	p.waitEnded("succeeded")
	p.steer("rollback")
	p.waitDecisions("had that image before the rollout")
	must(t, checkContains(p.document().KeptFix, "fanoutctl promote "+ref+"@"+good))

	c.hq.promote(ref+"@"+good, "", lastWave).waitEnded("succeeded")
	c.sz.waitServes(ref, good)
	p.waitDecisions()
}

func TestPromote_Mistakes(t *testing.T) { inWorld(t, testPromoteMistakes) }

func testPromoteMistakes(t *testing.T) {
	c := startTwoCities(t)
	c.hq.promote("prod/web:2", "live", lastWave).waitEnded("succeeded")
	c.hq.push("prod/web:3", image(1<<10, 3))
	const accepted = "<nil>"
	for _, tt := range []struct{ refs, to, want string }{
		{"prod/web:3", "hq/sz", `groups: ["hq/sz/**"]`},
		{"prod/web:3", "sz", "is a group"},
		{"prod/web:3", "hq/web", accepted},
		{"prod/web:3 prod/web:live", "", "fanoutctl promote prod/web:3 --as live"},
		{"prod/web:3 shop/web:new", "", "fanoutctl promote prod/web:3 --as new --to shop/web"},
		{"prod/web:3 prod/web:live@" + c.release, "", accepted},
		{"prod/web:3 prod/web:2", "", accepted},
	} {
		_, err := c.hq.admin.StartRollout(t.Context(), &adminv1.StartRolloutRequest{Refs: strings.Fields(tt.refs), To: tt.to, DryRun: true})
		must(t, checkContains(fmt.Sprint(err), tt.want))
	}
}

func TestPromote_PlanOfPolicy(t *testing.T) { inWorld(t, testPromotePlanOfPolicy) }

func testPromotePlanOfPolicy(t *testing.T) {
	c := startTwoCities(t)
	policy := &catalogv1.Policy{Name: "prod", Repositories: []string{"prod/**"}, Delivery: "staged", Plan: "p"}
	_, err := c.hq.admin.SetPolicies(t.Context(), &adminv1.SetPoliciesRequest{Policies: []*catalogv1.Policy{policy}})
	must(t, err)
	req := &adminv1.StartRolloutRequest{Refs: []string{"prod/web:2"}, As: "live", AcceptRunning: true}
	_, err = c.hq.admin.StartRollout(t.Context(), req)
	must(t, checkContains(fmt.Sprint(err), "names the plan p, which headquarters does not keep"))

	const file = "{apiVersion: fanout/v1, kind: Plan, metadata: {name: p}, spec: {waves: [{name: w, groups: [hq/sz], soak: 1h}]}}"
	_, err = c.hq.admin.SetPlan(t.Context(), &adminv1.SetPlanRequest{File: []byte(file)})
	must(t, err)
	for _, isRepeated := range []bool{false, true} {
		got, err := c.hq.admin.StartRollout(t.Context(), req)
		if err != nil || got.GetRollout().GetPlan().GetName() != "p" || got.GetExisting() != isRepeated {
			t.Fatalf("got %v, %v", got, err)
		}
	}
}
