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

type namedBudget struct {
	Name          string            `json:"name"`
	Groups        []string          `json:"groups,omitempty"`
	MatchLabels   map[string]string `json:"matchLabels,omitempty"`
	Timezone      string            `json:"timezone"`
	Link          []budgetPeriod    `json:"link,omitempty"`
	Children      []budgetPeriod    `json:"children,omitempty"`
	UrgentExceeds bool              `json:"urgentExceeds"`
}

// budgetPeriod is a period of a schedule, as a file has it.
type budgetPeriod struct {
	Days []string `json:"days"`
	From string   `json:"from"`
	To   string   `json:"to"`
	Rate string   `json:"rate"`
}

// BudgetsOf converts budgets.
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
		out = append(out, budgetPeriod{budget.FormatDays(p.GetDays()), budget.FormatMinute(p.GetFrom()),
			budget.FormatMinute(p.GetTo()), budget.FormatRate(p.GetRate())})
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
		selectors := slices.Clone(b.Groups)
		for _, key := range slices.Sorted(maps.Keys(b.MatchLabels)) {
			selectors = append(selectors, key+"="+b.MatchLabels[key])
		}
		urgent := "limited"
		if b.UrgentExceeds {
			urgent = "exceeds"
		}
		head := []string{b.Name, b.Timezone, urgent, strings.Join(selectors, ", ")}
		for i, p := range slices.Concat(b.Link, b.Children) {
			limits := "link"
			if i >= len(b.Link) {
				limits = "children"
			}
			rows = append(rows, []cell{plain(head[0]), plain(limits), plain(strings.Join(p.Days, ",")),
				plain(p.From + "-" + p.To), plain(p.Rate), plain(head[1]), plain(head[2]), plain(head[3])})
			clear(head)
		}
	}
	return table(style, []string{"BUDGET", "LIMITS", "DAYS", "TIME", "RATE", "TIME ZONE", "URGENT", "GROUPS"}, rows) +
		"\nThe first matching budget applies, and its first matching period; other times have no limit.\n"
}

// BudgetOverride is the document of `budget override`. Only its group is set if the group has no override.
type BudgetOverride struct {
	SchemaVersion int        `json:"schemaVersion"`
	Group         string     `json:"group"`
	Rate          string     `json:"rate,omitempty"`
	Until         *time.Time `json:"until,omitempty"`
	By            string     `json:"by,omitempty"`
	Reason        string     `json:"reason,omitempty"`
}

// BudgetOverrideOf converts a response.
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
		group, o.Rate, stamp(o.Until), Clean(o.Group))
}
