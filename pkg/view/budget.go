package view

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/fanout-io/fanout/internal/domain/budget"
	adminv1 "github.com/fanout-io/fanout/proto/fanout/admin/v1"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Budgets is the document of `budget apply`, `budget list` and `budget delete`.
type Budgets struct {
	SchemaVersion int           `json:"schemaVersion"`
	Budgets       []namedBudget `json:"budgets"`
}

// namedBudget is one budget: a bandwidth limit with a weekly schedule, for the groups that it selects by path
// and by labels.
type namedBudget struct {
	Name        string            `json:"name"`
	Groups      []string          `json:"groups,omitempty"`
	MatchLabels map[string]string `json:"matchLabels,omitempty"`
	Timezone    string            `json:"timezone"`

	// Link is the schedule of the link from the parent to each selected group.
	Link []budgetPeriod `json:"link,omitempty"`
	// Children is the schedule of all links from such a group to its children together.
	Children []budgetPeriod `json:"children,omitempty"`
	// UrgentExceeds means that the limits do not apply to urgent images.
	UrgentExceeds bool `json:"urgentExceeds"`
}

// budgetPeriod is one period of a schedule. Its values have the same form as in a settings file.
type budgetPeriod struct {
	Days []string `json:"days"`
	From string   `json:"from"`
	To   string   `json:"to"`
	Rate string   `json:"rate"`
}

// BudgetsOf converts a list of budgets to its document.
func BudgetsOf(list []*catalogv1.Budget) Budgets {
	doc := Budgets{SchemaVersion: SchemaVersion, Budgets: []namedBudget{}}
	for _, b := range list {
		doc.Budgets = append(doc.Budgets, namedBudget{
			Name:          b.GetName(),
			Groups:        b.GetGroups(),
			MatchLabels:   b.GetMatchLabels(),
			UrgentExceeds: b.GetUrgentExceeds(),
			Timezone:      cmp.Or(b.GetTimezone(), "UTC"),
			Link:          periodsOf(b.GetLink()),
			Children:      periodsOf(b.GetChildren()),
		})
	}
	return doc
}

func periodsOf(list []*catalogv1.RatePeriod) (out []budgetPeriod) {
	for _, p := range list {
		out = append(out, budgetPeriod{
			Days: budget.FormatDays(p.GetDays()),
			From: budget.FormatMinute(p.GetFrom()),
			To:   budget.FormatMinute(p.GetTo()),
			Rate: budget.FormatRate(p.GetRate()),
		})
	}
	return out
}

// Text lists the budgets in order of precedence, with a line for each period.
func (d Budgets) Text(style Style) string {
	if len(d.Budgets) == 0 {
		return "No budgets: links are limited only by limits.download and limits.upload.\n"
	}

	var rows [][]cell
	for _, b := range d.Budgets {
		rows = append(rows, b.rows()...)
	}
	return table(style, []string{"BUDGET", "LIMITS", "DAYS", "TIME", "RATE", "TIME ZONE", "URGENT", "GROUPS"}, rows) +
		"\nThe first matching budget applies, and its first matching period; other times have no limit.\n"
}

// rows returns a row for each period of the budget. Only the first row has the values that belong to the budget
// as a whole.
func (b namedBudget) rows() [][]cell {
	var periods [][]cell
	for _, p := range b.Link {
		periods = append(periods, p.cells("link"))
	}
	for _, p := range b.Children {
		periods = append(periods, p.cells("children"))
	}

	var rows [][]cell
	for i, period := range periods {
		var name, timezone, urgent, groups string
		if i == 0 {
			name = b.Name
			timezone = b.Timezone
			urgent = b.urgentText()
			groups = b.groupsText()
		}
		rows = append(rows, slices.Concat(
			[]cell{plain(name)}, period, []cell{plain(timezone), plain(urgent), plain(groups)}))
	}
	return rows
}

// cells returns the columns LIMITS to RATE for a period of a schedule.
func (p budgetPeriod) cells(schedule string) []cell {
	return []cell{plain(schedule), plain(strings.Join(p.Days, ",")), plain(p.From + "-" + p.To), plain(p.Rate)}
}

// urgentText says how the budget treats urgent images.
func (b namedBudget) urgentText() string {
	if b.UrgentExceeds {
		return "exceeds"
	}
	return "limited"
}

// groupsText lists the paths and the labels by which the budget selects groups.
func (b namedBudget) groupsText() string {
	selectors := slices.Clone(b.Groups)
	for _, key := range slices.Sorted(maps.Keys(b.MatchLabels)) {
		selectors = append(selectors, key+"="+b.MatchLabels[key])
	}
	return strings.Join(selectors, ", ")
}

// BudgetOverride is the document of `budget override`. An override replaces the budget of a group's link for a
// limited time. If the group has no override, only SchemaVersion and Group are set.
type BudgetOverride struct {
	SchemaVersion int        `json:"schemaVersion"`
	Group         string     `json:"group"`
	Rate          string     `json:"rate,omitempty"`
	Until         *time.Time `json:"until,omitempty"`
	By            string     `json:"by,omitempty"`
	Reason        string     `json:"reason,omitempty"`
}

// BudgetOverrideOf converts the response of OverrideRate to its document.
func BudgetOverrideOf(resp *adminv1.OverrideRateResponse) BudgetOverride {
	doc := BudgetOverride{SchemaVersion: SchemaVersion, Group: resp.GetGroup()}
	if o := resp.GetOverride(); o != nil {
		doc.Rate = budget.FormatRate(o.GetRate())
		doc.Until = timeOrNil(o.GetUntil())
		doc.By = o.GetBy()
		doc.Reason = o.GetReason()
	}
	return doc
}

// Text describes the override and how to end it.
func (o BudgetOverride) Text(style Style) string {
	group := style.paint(bold, Clean(o.Group))
	if o.Until == nil {
		return "The link to " + group + " has no override, and follows its budget\n"
	}
	return fmt.Sprintf("The rate of the link to %s is %s until %s\nTo end that early, run: fanoutctl budget override %s --end\n",
		group, o.Rate, timeText(o.Until), Clean(o.Group))
}
