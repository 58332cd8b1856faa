package plan_test

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/fanout-io/fanout/docs/schemas"
	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/pkg/plan"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// TestParseBudgets is TestParse for budgets.
func TestParseBudgets(t *testing.T) {
	corpus(t, "budget.txtar", schemas.Budget, func(name string, data []byte) (string, error) {
		budgets, warnings, err := plan.ParseBudgets(name, data, time.LoadLocation, budget.ParseRate)
		var out []string
		periods := func(key string, list []*catalogv1.RatePeriod) {
			for _, p := range list {
				out = append(out, fmt.Sprintf("  %s %07b %d-%d %s", key, p.Days, p.From, p.To, budget.FormatRate(p.Rate)))
			}
		}
		for _, b := range budgets {
			out = append(out, fmt.Sprintf("%s %v %v %q %v", b.Name, b.Groups, b.MatchLabels, b.Timezone, b.UrgentExceeds))
			periods("link", b.Link)
			periods("children", b.Children)
		}
		for _, w := range warnings {
			out = append(out, "warning: "+w.String())
		}
		return strings.Join(out, "\n"), err
	})
}

func FuzzParseBudgets(f *testing.F) {
	f.Add("apiVersion: fanout/v1\nkind: Budget\nmetadata: {name: a}\nspec:\n  groups: [hq/a]\n" +
		"  link: [{days: [Fri-Mon], from: '22:00', to: '6:00', rate: 2Mbps}]\n")
	f.Fuzz(func(t *testing.T, data string) {
		budgets, _, _ := plan.ParseBudgets("f", []byte(data), time.LoadLocation, budget.ParseRate)
		for _, b := range budgets {
			for _, p := range b.Link {
				if p.Days == 0 || p.Days > 127 || p.From >= 1440 || p.To > 1440 {
					t.Errorf("the catalog would refuse %v", p)
				}
			}
		}
	})
}

// TestPage_Budgets: the example in the documentation is valid and causes no warnings.
func TestPage_Budgets(t *testing.T) {
	page, err := os.ReadFile("../../docs/operate/links.md")
	if err != nil {
		t.Fatal(err)
	}
	file := regexp.MustCompile("apiVersion: fanout/v1\nkind: Budget\n[^`]*").Find(page)
	if _, warnings, err := plan.ParseBudgets("links.md", file, time.LoadLocation, budget.ParseRate); err != nil || warnings != nil {
		t.Errorf("%v, warnings %v", err, warnings)
	}
}
