package budgets

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Limits finds the bandwidth limits on the links that content crosses to reach a group. It uses only the
// information that the agent's own group has.
type Limits struct {
	snap     *catalog.Snapshot
	ownGroup string
	// health contains the last report of each group, by path.
	health map[string]*treev1.GroupHealth
	// cache contains the results of groupLimits, by path.
	cache map[string]budget.Group
}

// NewLimits returns the Limits for the catalog of ownGroup. reports supplies the overrides and the current
// parents of groups, and may be nil.
func NewLimits(snap *catalog.Snapshot, ownGroup string, reports []*treev1.GroupHealth) *Limits {
	l := &Limits{
		snap:     snap,
		ownGroup: ownGroup,
		health:   map[string]*treev1.GroupHealth{},
		cache:    map[string]budget.Group{},
	}
	for _, g := range reports {
		l.health[g.GetGroup()] = g
	}
	return l
}

// groupLimits returns the limits that the budgets and the override set for a group. It caches the result.
func (l *Limits) groupLimits(group string) budget.Group {
	if g, ok := l.cache[group]; ok {
		return g
	}

	all := l.snap.Budgets()
	labels, known := l.labelsOf(group)
	if !known {
		all = decidableWithoutLabels(all, group)
	}
	l.cache[group] = budget.Of(all, group, labels, l.health[group].GetRateOverride())
	return l.cache[group]
}

// labelsOf returns the labels of a group. The catalog does not know the groups above the agent's own.
func (l *Limits) labelsOf(group string) (labels map[string]string, known bool) {
	if group == l.ownGroup {
		return l.snap.Settings().GetLabels(), true
	}
	g, known := l.snap.Group(group)
	return g.GetLabels(), known
}

// decidableWithoutLabels returns the budgets before the first one that applies to a group only if the group has
// certain labels. That budget may or may not apply, and if it does, it hides all later ones.
func decidableWithoutLabels(all []*catalogv1.Budget, group string) []*catalogv1.Budget {
	for i, b := range all {
		// With the budget's own labels, Selects tests only the group's path.
		if len(b.GetMatchLabels()) > 0 && budget.Selects(b, group, b.GetMatchLabels()) {
			return all[:i]
		}
	}
	return all
}

// To returns the limits that some content must pass to reach a group. It follows the links upward, to the
// nearest group that has the content, and at most to the parent of the agent's own group. lacksContent reports
// whether a group on the way still needs the content. If urgent is true, the limits that urgent content may
// exceed are left out.
func (l *Limits) To(group string, urgent bool, lacksContent func(group string) bool) (route Route) {
	if !hasParent(group) {
		return nil
	}

	// The link to the group itself always counts. A link further up counts only if content must still cross it.
	route = l.limitsOfLinkTo(group)
	above := l.currentParent(group)
	for hasParent(above) && grouppath.Within(above, l.ownGroup) && lacksContent(above) {
		route = append(route, l.limitsOfLinkTo(above)...)
		above = l.currentParent(above)
	}

	return slices.DeleteFunc(route, func(limit Limit) bool {
		isUnlimited := len(limit.Periods) == 0 && limit.Override == nil
		isExempt := urgent && limit.urgentExceeds
		return isUnlimited || isExempt
	})
}

// hasParent reports whether a group is below headquarters.
func hasParent(group string) bool { return grouppath.Parent(group) != "" }

// limitsOfLinkTo returns the two limits of the link from a group's parent to the group: the group's limit for
// this link, and the parent's total for all children.
func (l *Limits) limitsOfLinkTo(group string) Route {
	parent := l.currentParent(group)
	childLimits := l.groupLimits(group)
	parentLimits := l.groupLimits(parent)
	return Route{
		{
			Schedule:      childLimits.Link,
			group:         group,
			budget:        childLimits.Name,
			urgentExceeds: childLimits.UrgentExceeds,
		},
		{
			Schedule:      parentLimits.Children,
			group:         parent,
			budget:        parentLimits.Name,
			isTotal:       true,
			urgentExceeds: parentLimits.UrgentExceeds,
		},
	}
}

// currentParent returns the group to which a group is connected. That is usually the parent in its path. But a
// group that can't reach that parent may fall back to a group higher up, and then says so in its report.
func (l *Limits) currentParent(group string) string {
	if reported := l.health[group].GetParent(); reported != "" && grouppath.Below(group, reported) {
		return reported
	}
	return grouppath.Parent(group)
}

// Route lists the limits that content must pass. It is empty if there are none.
type Route []Limit

// Limit is the schedule of the link to a group, or of all links from a group to its children.
type Limit struct {
	budget.Schedule
	group string
	// budget is the name of the budget that selects the group.
	budget string
	// isTotal is true if the limit is for all links to the group's children together.
	isTotal bool
	// urgentExceeds is true if the limit does not apply to urgent content.
	urgentExceeds bool
}

// Schedules returns the schedules of all limits.
func (r Route) Schedules() (all budget.Series) {
	for _, l := range r {
		all = append(all, l.Schedule)
	}
	return all
}

// Explain returns a cause that describes the lowest limit at the given time, and how to lift it. The cause is
// a treev1.Trouble, and is nil if no limit applies at that time. stops reports whether the rate is 0, so that
// no content passes.
func (r Route) Explain(now time.Time) (_ *treev1.Trouble, stops bool) {
	all := r.Schedules()
	rate := all.At(now)
	if rate == budget.Unlimited {
		return nil, false
	}

	// rate is the lowest rate of the limits in r, so IndexFunc always finds a limit.
	lowest := r[slices.IndexFunc(r, func(l Limit) bool { return l.At(now) == rate })]
	source := lowest.source(now)
	links, fix := lowest.linksAndFix()

	var text *sentence.Sentence
	next := all.Next(now)
	switch {
	case rate > 0:
		text = sentence.New("budget-limits", "%s limits %s to %s", source, links, budget.FormatRate(rate))
	case next.IsZero():
		text = sentence.New("budget-stops", "%s stops %s, and no time of the week lets content pass", source, links)
	default:
		text = sentence.New("budget-stops-until", "%s stops %s, so content waits for %s",
			source, links, lowest.wallClock(now, next))
	}
	return causes.New(cause.Budget, text, fix), rate == 0
}

// source names the override or the budget that sets the limit at the time now.
func (l Limit) source(now time.Time) *sentence.Sentence {
	if l.IsOverridden(now) {
		return sentence.New("override-by", "an override by %s", l.Override.GetBy())
	}
	return sentence.New("budget-named", "budget %s", l.budget)
}

// linksAndFix names the links to which the limit applies, and says how to lift it.
func (l Limit) linksAndFix() (links, fix *sentence.Sentence) {
	if l.isTotal {
		links = sentence.New("links-from", "all links from %s", l.group)
		fix = sentence.New("fix-budget-total", "change the budget at headquarters, with fanoutctl apply -f FILE")
		return links, fix
	}

	links = sentence.New("link-to", "the link to %s", l.group)
	fix = sentence.New("fix-budget",
		"to change that for some time, run fanoutctl budget override %s --rate RATE --for 2h", l.group)
	return links, fix
}

// wallClock formats the time at in the zone of the schedule. It includes the date if at is a day or more after
// now.
func (l Limit) wallClock(now, at time.Time) string {
	layout := "15:04"
	if at.Sub(now) >= 24*time.Hour {
		layout = "2006-01-02 15:04"
	}
	return at.In(l.Zone).Format(layout) + " " + l.Zone.String()
}
