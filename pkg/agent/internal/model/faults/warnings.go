package faults

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
)

// This file finds the parts of the settings that select nothing at present. These are not faults, because a group
// may still join and a repository may still be pushed. So they lead only to warnings, which reject no file and
// delay no image.

const (
	// maxWarnings limits the number of warnings about one kind of settings.
	maxWarnings = 20
	// maxCheckedRepositories limits the number of repositories that are checked for one pattern.
	maxCheckedRepositories = 1000
)

// Fabric contains the groups and the repositories that the settings of headquarters can select. Its methods return
// the warnings about each kind of settings.
type Fabric struct {
	snap   *catalog.Snapshot
	groups []plan.Group // the first group is headquarters
}

// FabricOf returns the Fabric with the groups and repositories in a catalog. headquarters is the path of the top
// group.
func FabricOf(snap *catalog.Snapshot, headquarters string) Fabric {
	groups := []plan.Group{{Path: headquarters, Labels: snap.Settings().GetLabels()}}
	for g := range snap.Groups() {
		groups = append(groups, plan.Group{Path: g.GetPath(), Labels: g.GetLabels()})
	}
	return Fabric{snap: snap, groups: groups}
}

// headquarters returns the path of the top group.
func (f Fabric) headquarters() string { return f.groups[0].Path }

// WithLabels replaces the labels of all groups with those in labels, which is indexed by the path of the group. It
// modifies the groups of f in place, and returns f.
func (f Fabric) WithLabels(labels map[string]map[string]string) Fabric {
	for i, g := range f.groups {
		f.groups[i].Labels = labels[g.Path]
	}
	return f
}

// warnings collects the texts of warnings. Its methods stop adding texts at maxWarnings.
type warnings []string

// checkPatterns calls check for each alternative of each pattern. For example, "a/{b,c}" has the alternatives "a/b"
// and "a/c". If check returns a text, that is added as a warning. owner names the setting that has the patterns.
func (w *warnings) checkPatterns(owner string, patterns []string, check func(alternative string) string) {
	for _, p := range patterns {
		for _, alternative := range pattern.Alternatives(p) {
			if len(*w) == maxWarnings {
				return
			}
			if text := check(alternative); text != "" {
				*w = append(*w, fmt.Sprintf("%s: %s %s%s", owner, alternative, text, pattern.RegexpHint(alternative)))
			}
		}
	}
}

// addForKey adds a warning about one key of the setting owner, unless text is empty.
func (w *warnings) addForKey(owner, key, text string) {
	if text != "" && len(*w) < maxWarnings {
		*w = append(*w, owner+": "+key+" "+text)
	}
}

// checkTimezone adds a warning if the sign in the name of a time zone is the opposite of the usual one.
func (w *warnings) checkTimezone(owner, name string) {
	if text := phrase.ReversedZone(name); text != "" && len(*w) < maxWarnings {
		*w = append(*w, owner+": "+text)
	}
}

// noGroupWarning returns a warning if a pattern matches no group, and otherwise "".
func (f Fabric) noGroupWarning(groupPattern string) string {
	return f.groupPatternWarning(groupPattern, nil /* labels */, nil /* takenBy */)
}

// noRepositoryWarning returns a warning if a pattern matches no repository, and otherwise "".
func (f Fabric) noRepositoryWarning(repoPattern string) string {
	return f.repositoryPatternWarning(repoPattern, nil /* takenBy */)
}

// groupPatternWarning returns a warning if a pattern applies to no group that has the given labels, and
// otherwise "".
//
// takenBy is for lists of settings in which the first match wins, and is nil for other settings. It returns
// the name of the earlier setting that wins for a group, or "" if there is none.
func (f Fabric) groupPatternWarning(
	groupPattern string, labels map[string]string, takenBy func(plan.Group) string,
) string {
	// An invalid pattern is reported as a fault instead.
	if pattern.Groups(f.headquarters()).Check(groupPattern) != nil {
		return ""
	}

	warning := "matches no group now"
	if len(labels) > 0 {
		warning = "matches no group with the labels of the selector now"
	}

	for _, g := range f.groups {
		if !selectsGroup([]string{groupPattern}, labels, g) {
			continue
		}
		if takenBy == nil || takenBy(g) == "" {
			return ""
		}
		warning = "applies to no group now, because the earlier " + takenBy(g) + " takes " + g.Path
	}
	return warning
}

// selectsGroup reports whether the patterns and labels of a budget or a wave select g. Both use the rule of budgets.
func selectsGroup(patterns []string, labels map[string]string, g plan.Group) bool {
	return budget.Selects(&catalogv1.Budget{Groups: patterns, MatchLabels: labels}, g.Path, g.Labels)
}

// repositoryPatternWarning is like groupPatternWarning, but for a pattern of repositories.
func (f Fabric) repositoryPatternWarning(repoPattern string, takenBy func(repository string) string) string {
	// An empty catalog does not show which repositories will exist.
	if f.snap.Len() == 0 {
		return ""
	}
	// An invalid pattern is reported as a fault instead.
	if pattern.Repositories.Check(repoPattern) != nil {
		return ""
	}

	warning := "matches no repository now"
	checked := 0
	for repo := range f.snap.Repositories(repoPattern) {
		// Give no warning if the pattern applies to this repository, or if there are too many repositories to
		// check.
		checked++
		if takenBy == nil || takenBy(repo) == "" || checked > maxCheckedRepositories {
			return ""
		}
		warning = "applies to no repository now, because the earlier " + takenBy(repo) + " takes " + repo
	}
	return warning
}

// Budgets returns the warnings about bandwidth budgets: patterns that apply to no group, limits for links that do
// not exist, and misleading time zones.
func (f Fabric) Budgets(all []*catalogv1.Budget) []string {
	var w warnings
	for _, b := range all {
		owner := "budget " + b.GetName()
		limits := budgetLimits{link: len(b.GetLink()) > 0, children: len(b.GetChildren()) > 0}
		takenBy := func(g plan.Group) string {
			if first := budget.For(all, g.Path, g.Labels); first != b {
				return "budget " + first.GetName()
			}
			return ""
		}

		w.checkPatterns(owner, patternsOrEverything(b.GetGroups()), func(groupPattern string) string {
			noGroup := f.groupPatternWarning(groupPattern, b.GetMatchLabels(), takenBy)
			noLink := f.unusedLimitWarning(all, b, groupPattern, limits)
			return cmp.Or(noGroup, noLink)
		})

		// The check above passes if either limit has an effect. So also check each limit alone, for all groups.
		if limits.link && limits.children {
			w.addForKey(owner, "link", f.unusedLimitWarning(all, b, pattern.Everything, budgetLimits{link: true}))
			w.addForKey(owner, "children", f.unusedLimitWarning(all, b, pattern.Everything, budgetLimits{children: true}))
		}

		w.checkTimezone(owner, b.GetTimezone())
	}
	return w
}

// budgetLimits selects among the two limits that a budget can have.
type budgetLimits struct {
	link     bool // the key "link", which limits the link to a group's parent
	children bool // the key "children", which limits the links to its children
}

// unusedLimitWarning returns a warning if none of the selected limits of the budget b applies to any link, and
// otherwise "". A group gets the first budget in all that selects it. Only the groups that get b and match
// groupPattern are considered. If there are none, the result is "".
func (f Fabric) unusedLimitWarning(
	all []*catalogv1.Budget, b *catalogv1.Budget, groupPattern string, limits budgetLimits,
) (warning string) {
	for i, g := range f.groups {
		getsBudget := catalog.MatchPatterns([]string{groupPattern}, nil /* exclude */, g.Path) &&
			budget.For(all, g.Path, g.Labels) == b
		if !getsBudget {
			continue
		}

		hasParent := i > 0 // The first group is headquarters.
		if (limits.link && hasParent) || (limits.children && f.hasChildren(g.Path)) {
			return ""
		}

		// No limit has an effect at this group. The warning stands unless a later group shows an effect.
		if limits.children {
			warning = "limits nothing now, because no group is below " + g.Path + "; the key link limits a group's own link"
		} else if limits.link {
			warning = "limits nothing, because headquarters has no parent; the key children limits its links"
		}
	}
	return warning
}

// hasChildren reports whether any group is directly below the given one.
func (f Fabric) hasChildren(group string) bool {
	return slices.ContainsFunc(f.groups, func(other plan.Group) bool { return path.Dir(other.Path) == group })
}

// patternsOrEverything returns patterns, or the pattern for all groups if there are none. A budget or a wave has no
// patterns if it selects groups only by their labels.
func patternsOrEverything(patterns []string) []string {
	if len(patterns) == 0 {
		return []string{pattern.Everything}
	}
	return patterns
}

// Plans returns the warnings about the stored plans: patterns of waves that apply to no group, and misleading time
// zones.
func (f Fabric) Plans() []string {
	var w warnings
	for _, stored := range f.snap.Plans() {
		p, err := plan.Parse("plan", stored.GetFile(), time.LoadLocation)
		if err != nil {
			// A plan that does not parse is reported as a fault instead.
			continue
		}

		for i, wave := range p.Waves {
			// A group belongs to the first wave that selects it.
			takenBy := func(g plan.Group) string { return firstWaveOf(g, p.Waves[:i]) }

			owner := "plan " + p.Name + ", wave " + wave.Name
			w.checkPatterns(owner, patternsOrEverything(wave.Groups), func(groupPattern string) string {
				return f.groupPatternWarning(groupPattern, wave.MatchLabels, takenBy)
			})
		}

		w.checkTimezone("plan "+p.Name, p.Timezone)
	}
	return w
}

// firstWaveOf returns "wave NAME" for the first of the waves that selects g, or "" if none does.
func firstWaveOf(g plan.Group, waves []plan.Wave) string {
	for _, wave := range waves {
		if selectsGroup(wave.Groups, wave.MatchLabels, g) {
			return "wave " + wave.Name
		}
	}
	return ""
}

// Policies returns the warnings about the patterns of policies that apply to no repository.
func (f Fabric) Policies() []string {
	var w warnings
	for _, p := range f.snap.Policies() {
		takenBy := func(repo string) string {
			if first := f.snap.PolicyFor(repo).GetName(); first != p.GetName() {
				return "policy " + first
			}
			return ""
		}

		patterns := slices.DeleteFunc(slices.Clone(p.GetRepositories()), isEverything)
		w.checkPatterns("policy "+p.GetName(), patterns, func(repoPattern string) string {
			return f.repositoryPatternWarning(repoPattern, takenBy)
		})
	}
	return append(w, bypassedVerifiers(f.snap.Policies())...)
}

// bypassedVerifiers returns a warning for each policy that takes repositories from a later one, and lacks a
// verifier of that one. Its author may think that both policies apply.
func bypassedVerifiers(policies []*catalogv1.Policy) (w warnings) {
	for i, later := range policies {
		for _, earlier := range policies[:i] {
			if !addsVerifier(later, earlier) || !shareRepositories(earlier, later) {
				continue
			}
			if len(w) == maxWarnings {
				return w
			}
			w = append(w, fmt.Sprintf("policy %s comes before policy %s, so its repositories do not require %s; "+
				"unless you mean that, add require to it", earlier.GetName(), later.GetName(), strings.Join(later.GetRequire(), " and ")))
		}
	}
	return w
}

// alternativesOf returns the valid patterns of a policy, with lists such as {a,b} expanded.
func alternativesOf(policy *catalogv1.Policy) (patterns []string) {
	for _, text := range policy.GetRepositories() {
		if pattern.Repositories.Check(text) == nil {
			patterns = append(patterns, pattern.Alternatives(text)...)
		}
	}
	return patterns
}

// shareRepositories reports whether a repository can match both policies.
func shareRepositories(a, b *catalogv1.Policy) bool {
	others := alternativesOf(b)
	for _, x := range alternativesOf(a) {
		if slices.ContainsFunc(others, func(y string) bool { return pattern.Overlap(x, y) }) {
			return true
		}
	}
	return false
}

// isEverything reports whether a pattern matches all names. Such a pattern marks a default policy. Earlier
// policies are meant to take its repositories, so the pattern gets no warning.
func isEverything(p string) bool { return p == pattern.Everything }

// Access returns the warnings about patterns in the access table that match nothing. It checks the grants,
// which give repositories to groups, and the bindings, which give roles to users.
func (f Fabric) Access() []string {
	var w warnings
	check := func(what string, i int, groups, repositories []string) {
		owner := fmt.Sprintf("%s %d of the access table", what, i+1)
		w.checkPatterns(owner, groups, f.noGroupWarning)
		w.checkPatterns(owner, repositories, f.noRepositoryWarning)
	}

	for i, g := range f.snap.Access().GetGrants() {
		check("grant", i, g.GetGroups(), g.GetRepositories())
	}
	for i, b := range f.snap.Access().GetBindings() {
		check("binding", i, b.GetGroups(), b.GetRepositories())
	}
	return w
}
