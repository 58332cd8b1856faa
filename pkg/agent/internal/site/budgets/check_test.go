package budgets

import (
	"fmt"
	"strings"
	"testing"

	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestCheck: a budget that is added after others is refused only if it could never apply.
func TestCheck(t *testing.T) {
	metered := map[string]string{"link": "metered"}
	held := []*catalogv1.Budget{{Name: "provinces", Groups: []string{"hq/*"}}, {Name: "metered", MatchLabels: metered}}
	for want, b := range map[string]*catalogv1.Budget{
		"<nil>":                    {Name: "new", Groups: []string{"hq/gd", "hq/gd/*"}},
		"earlier budget provinces": {Name: "new", Groups: []string{"hq/gd"}},
		"earlier budget metered":   {Name: "new", Groups: []string{"hq/gd/sz"}, MatchLabels: metered},
		"guangdong":                {Name: "new", Groups: []string{"guangdong/*"}},
		"time zone":                {Name: "provinces", Timezone: "Beijing"},
	} {
		req := &adminv1.SetBudgetsRequest{Upsert: true, Budgets: []*catalogv1.Budget{b}}
		all, err := Merge(held, req)
		if err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(Check(all, req.Budgets, "hq")); !strings.Contains(got, want) {
			t.Errorf("%v: %s, want %s", b, got, want)
		}
	}
	if all, err := Merge(held, &adminv1.SetBudgetsRequest{Remove: []string{"provinces"}}); err != nil || len(all) != 1 {
		t.Errorf("after a deletion: %v, %v", all, err)
	}
	if _, err := Merge(held, &adminv1.SetBudgetsRequest{Remove: []string{"cities"}}); err == nil {
		t.Error("a budget that does not exist is deleted")
	}
}
