package agent

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/fanout-io/fanout/proto/fanout/admin/v1"
	"github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestSettingsThatSelectNothing: they are accepted, and named when they are applied and by doctor.
func TestSettingsThatSelectNothing(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq-a", group: "hq"}, spec{name: "gd", group: "hq/gd"}, spec{name: "hn", group: "hq/hn"})
		hq, ctx := sites["hq-a"], t.Context()
		digest := hq.push("app/web:1", image(100, 1))
		sites["gd"].waitServes("app/web:1", digest)
		sites["hn"].waitServes("app/web:1", digest)

		link := []*catalogv1.RatePeriod{{Days: 127, To: 24 * 60, Rate: 2e6}}
		budgets, err1 := hq.admin.SetBudgets(ctx, &adminv1.SetBudgetsRequest{Budgets: []*catalogv1.Budget{
			{Name: "first", Groups: []string{"hq/{gd,hainn}"}, Link: link},
			{Name: "second", Groups: []string{"hq/gd", "hq/hn"}, Link: link, Timezone: "Etc/GMT+8"}}})
		policies, err2 := hq.admin.SetPolicies(ctx, &adminv1.SetPoliciesRequest{Policies: []*catalogv1.Policy{
			{Name: "p", Repositories: []string{"app/**", "prod.*"}, Delivery: "cascade"}}})
		plans, err3 := hq.admin.SetPlan(ctx, &adminv1.SetPlanRequest{File: []byte(`{apiVersion: fanout/v1, kind: Plan,
  metadata: {name: x}, spec: {waves: [{name: w, groups: [hq, 'hq/{gd,hn,hb}']}]}}`)})
		access, err4 := hq.admin.SetAccess(ctx, &adminv1.SetAccessRequest{Force: true, Access: &catalogv1.Access{
			Grants: []*catalogv1.Grant{{Groups: []string{"hq/gd", "hq/nh"}, Repositories: []string{"app/*", "bsae/*"}}}}})
		must(t, errors.Join(err1, err2, err3, err4))
		want := []string{"budget first: hq/hainn matches no group", "the earlier budget first takes hq/gd", "8 hours behind UTC",
			"policy p: prod.* matches no repository now (it looks like a regular expression", "hq/hb",
			"grant 1 of the access table: hq/nh matches no group", "bsae/* matches no repository"}
		must(t, checkContains(fmt.Sprint(budgets.GetWarnings(), policies.GetWarnings(), plans.GetWarnings(), access.GetWarnings()), want...))

		must(t, hq.checkWarnings(want...))
		sites["hn"].waitServes("app/web:2", hq.push("app/web:2", image(100, 1)))
	})
}

// TestBudgetsWithoutALink: headquarters has no link to a parent, and a city has none to children.
func TestBudgetsWithoutALink(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		sites := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd"}, spec{name: "sz", group: "hq/gd/sz"})
		hq, rate := sites["hq"], []*catalogv1.RatePeriod{{Days: 127, To: 24 * 60, Rate: 2e6}}
		hq.waitDeliveredEverywhere("app/web:1", hq.push("app/web:1", image(100, 1)))
		until(t, "the catalog has the city", func() bool { _, ok := hq.agent.Node.Catalog().Group("hq/gd/sz"); return ok })
		for _, c := range []struct {
			groups         string
			link, children []*catalogv1.RatePeriod
			want           []string
		}{
			{"hq hq/gd", rate, nil, []string{"budget b: hq limits nothing"}},
			{"hq hq/gd/sz", nil, rate, []string{"budget b: hq/gd/sz limits nothing"}},
			{"hq/gd/sz", rate, rate, []string{"budget b: children limits nothing"}},
			{"hq", rate, rate, []string{"budget b: link limits nothing"}},
			{"hq hq/gd/sz", rate, rate, nil},
			{"**", rate, nil, nil},
			{"**", nil, rate, nil},
		} {
			r, err := hq.admin.SetBudgets(t.Context(), &adminv1.SetBudgetsRequest{Budgets: []*catalogv1.Budget{
				{Name: "b", Groups: strings.Fields(c.groups), Link: c.link, Children: c.children}}})
			if err := errors.Join(err, checkContains(fmt.Sprint(r.GetWarnings()), c.want...), hq.checkWarnings(c.want...)); err != nil {
				t.Errorf("%s: %v", c.groups, err)
			}
		}
	})
}

// TestSubscriptionsThatSelectNothing: doctor at headquarters names each mistake once, with the groups that have it.
func TestSubscriptionsThatSelectNothing(t *testing.T) {
	inWorld(t, func(t *testing.T) {
		const typo = "subscribe: {repositories: ['app/**', 'prdo/**'], tags: {include: ['v*']}}\n"
		hq := start(t, spec{name: "hq", group: "hq"}, spec{name: "gd", group: "hq/gd", extra: "subscribe: {repositories: ['app/*']}\n"},
			spec{name: "sz", group: "hq/gd/sz", extra: typo}, spec{name: "hn", group: "hq/hn", extra: typo},
			spec{name: "hb", group: "hq/hb", extra: "subscribe: {tags: {include: ['relase-*']}}\n"})["hq"]
		must(t, hq.checkWarnings()) // the catalog is empty
		hq.push("app/web:v1", image(100, 1))
		eventually(t, "doctor names them", func() error {
			return hq.checkWarnings("subscribe.repositories of hq/gd/sz, hq/hn: prdo/** matches no repository now",
				"subscribe.tags of hq/hb selects no tag now")
		})
	})
}
