package budgets

import (
	"fmt"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/domain/groupconfig"
	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/faults"
)

const (
	// maxListed is the maximum number of sites that a warning names.
	maxListed = 5
	// reorderAdvice is the fix for a budget that an earlier budget hides.
	reorderAdvice = "put the more specific budget first, and apply all of them with --prune"
)

// Check returns an error if a budget has an unknown time zone or an invalid pattern, or could never apply,
// whichever groups join later. all is the complete list of budgets in their order. Only the budgets in given are
// checked: the ones that the current request sets. headquarters is the path of the top group.
//
// Only the first budget that selects a group applies to it. So a budget for hq/** hides a later budget for
// hq/gd.
func Check(all, given []*catalogv1.Budget, headquarters string) error {
	selections := make([]selection, len(all))
	for i, candidate := range all {
		selections[i] = selectionOf(candidate)
		if !slices.Contains(given, candidate) {
			continue
		}

		if err := checkZoneAndPatterns(candidate, headquarters); err != nil {
			return err
		}

		hidesCandidate := func(earlier selection) bool { return earlier.hides(candidate) }
		if first := slices.IndexFunc(selections[:i], hidesCandidate); first >= 0 {
			return fmt.Errorf("budget %s would never apply, because the earlier budget %s selects all of its groups; %s",
				candidate.GetName(), all[first].GetName(), reorderAdvice)
		}
	}
	return nil
}

func checkZoneAndPatterns(b *catalogv1.Budget, headquarters string) error {
	// "Local" is refused, since it would mean another zone on each machine.
	zone := b.GetTimezone()
	if _, err := time.LoadLocation(zone); err != nil || zone == "Local" {
		return fmt.Errorf("budget %s: %q is not a known time zone; write one such as Asia/Shanghai", b.GetName(), zone)
	}
	for _, p := range b.GetGroups() {
		if err := pattern.Groups(headquarters).Check(p); err != nil {
			return fmt.Errorf("budget %s: %w", b.GetName(), err)
		}
	}
	return nil
}

// selection describes the groups that a budget selects. It is prepared once for each budget, since each budget
// is compared with all later ones.
type selection struct {
	// labels is a budget that contains only the label selector.
	labels *catalogv1.Budget
	groups pattern.List
}

func selectionOf(b *catalogv1.Budget) selection {
	s := selection{labels: &catalogv1.Budget{MatchLabels: b.GetMatchLabels()}}
	for _, p := range patternsOf(b) {
		s.groups.Add(p, 0 /* owner, which is not needed here */)
	}
	return s
}

// hides reports whether s selects every group that a later budget can select. That requires two things: the
// labels of the later budget satisfy the label selector of s, and a pattern of s covers each pattern of the
// later budget.
func (s selection) hides(later *catalogv1.Budget) bool {
	// s.labels has no group patterns, so Selects compares only the labels, and needs no group.
	if !budget.Selects(s.labels, "" /* group */, later.GetMatchLabels()) {
		return false
	}
	for _, p := range patternsOf(later) {
		if isCovered := len(s.groups.Hiders(p)) > 0; !isCovered {
			return false
		}
	}
	return true
}

// patternsOf returns the group patterns of a budget. A budget without patterns matches all groups.
func patternsOf(b *catalogv1.Budget) []string {
	if len(b.GetGroups()) == 0 {
		return []string{pattern.Everything}
	}
	return b.GetGroups()
}

// Warnings describes the budgets, and the parts of budgets, that limit none of the existing groups. It also
// names the sites that may ignore their budget because they run another version. next contains the group
// settings that are applied together with the budgets. It is nil if there are none.
func (c *Commands) Warnings(all []*catalogv1.Budget, next *catalogv1.GroupConfigs) []string {
	snap := c.Node.Catalog()
	labelsByGroup := groupconfig.Labels(snap, c.Config.Group, next)
	// Begin with the warnings about patterns that match no group, links that do not exist, and time zones.
	warnings := faults.FabricOf(snap, c.Config.Group).WithLabels(labelsByGroup).Budgets(all)

	isEffective := map[string]bool{} // by name of the budget
	isLimited := map[string]bool{}   // by group
	for group, labels := range labelsByGroup {
		if applied := budget.For(all, group, labels); c.limitsAnyLink(applied, group) {
			isEffective[applied.GetName()] = true
			isLimited[group] = true
		}
	}
	for _, b := range all {
		if !isEffective[b.GetName()] {
			warnings = append(warnings, fmt.Sprintf("budget %s limits no link now; check its groups and labels with 'fanoutctl tree "+
				"-o json', and put more specific budgets first. Headquarters has only links to its children", b.GetName()))
		}
	}

	var otherVersions []string
	for _, h := range c.Node.Health().Sites {
		if isLimited[h.GetGroup()] && h.GetVersion() != "" && h.GetVersion() != c.Version {
			otherVersions = append(otherVersions, h.GetSite()+" ("+h.GetVersion()+")")
		}
	}
	if len(otherVersions) > 0 {
		warnings = append(warnings, "an agent from before budgets ignores them, and these sites run another version than "+
			"headquarters: "+phrase.List(otherVersions, maxListed))
	}
	return warnings
}

// limitsAnyLink reports whether a budget, which may be nil, limits a link of the group to which it applies.
func (c *Commands) limitsAnyLink(applied *catalogv1.Budget, group string) bool {
	if len(applied.GetChildren()) > 0 {
		return true
	}
	// Budgets are set at headquarters, which has no link to a parent.
	isHeadquarters := group == c.Config.Group
	return len(applied.GetLink()) > 0 && !isHeadquarters
}
