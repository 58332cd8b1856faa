package budgets

import (
	"maps"
	"os"
	"regexp"
	"slices"
	"testing"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/pkg/plan"
)

// TestDocs_Examples: the budgets of docs/operate/links.md are accepted together, in the order of their files.
func TestDocs_Examples(t *testing.T) {
	doc, err := os.ReadFile("../../../../../docs/operate/links.md")
	if err != nil {
		t.Fatal(err)
	}
	files := map[string][]byte{}
	for _, m := range regexp.MustCompile("(?s)```yaml\n *# (fabric/\\S+)\n(.*?)```").FindAllSubmatch(doc, -1) {
		files[string(m[1])] = m[2]
	}
	var all []*catalogv1.Budget
	for _, name := range slices.Sorted(maps.Keys(files)) {
		list, _, err := plan.ParseBudgets(name, files[name], time.LoadLocation, budget.ParseRate)
		if err != nil {
			t.Fatal(err)
		}
		all = append(all, list...)
	}
	if err := Check(all, all, "hq"); err != nil || len(all) < 2 {
		t.Errorf("%d budgets: %v", len(all), err)
	}
}
