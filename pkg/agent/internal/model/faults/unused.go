package faults

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/domain/budget"
	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/text/phrase"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/plan"
)

// This file finds the parts of settings that select nothing now. They are no faults, since a group may still join and a
// repository may still be pushed. So they are only warnings: they refuse nothing, and hold nothing back.

const (
	// maxWarnings bounds the warnings about one kind of settings.
	maxWarnings = 20
	// maxCheckedRepositories bounds the repositories that are checked for one pattern.
	maxCheckedRepositories = 1000
)

// Fabric is what headquarters' settings can select.
type Fabric struct {
	snap   *catalog.Snapshot
	groups []plan.Group // headquarters is first
}

// FabricOf returns the groups and repositories in a catalog. headquarters is the path of that group.
func FabricOf(snap *catalog.Snapshot, headquarters string) Fabric {
	f := Fabric{snap, []plan.Group{{Path: headquarters, Labels: snap.Settings().GetLabels()}}}
	for g := range snap.Groups() {
		f.groups = append(f.groups, plan.Group{Path: g.GetPath(), Labels: g.GetLabels()})
	}
	return f
}

// WithLabels gives the groups other labels, by their paths.
func (f Fabric) WithLabels(labels map[string]map[string]string) Fabric {
	for i, g := range f.groups {
		f.groups[i].Labels = labels[g.Path]
	}
	return f
}

// warnings collects at most maxWarnings texts.
type warnings []string

// checkPatterns calls problem for each alternative of some patterns, and adds what it returns.
func (w *warnings) checkPatterns(owner string, patterns []string, problem func(one string) string) {
	for _, p := range patterns {
		for _, one := range pattern.Alternatives(p) {
			if len(*w) == maxWarnings {
				return
			}
			if text := problem(one); text != "" {
				*w = append(*w, fmt.Sprintf("%s: %s %s%s", owner, one, text, pattern.RegexpHint(one)))
			}
		}
	}
}

func (w *warnings) checkTimezone(owner, name string) {
	if text := phrase.ReversedZone(name); text != "" && len(*w) < maxWarnings {
		*w = append(*w, owner+": "+text)
	}
}

// groupPatternWarning returns the problem of a pattern that applies to no group with some labels, or "". earlier names what takes
// a group first, or returns "".
func (f Fabric) groupPatternWarning(one string, labels map[string]string, earlier func(plan.Group) string) string {
	if pattern.Groups(f.groups[0].Path).Check(one) != nil { // that is a fault
		return ""
	}
	problem := "matches no group now"
	if len(labels) > 0 {
		problem = "matches no group with the labels of the selector now"
	}
	selector := &catalogv1.Budget{Groups: []string{one}, MatchLabels: labels}
	for _, g := range f.groups {
		if !budget.Selects(selector, g.Path, g.Labels) {
			continue
		}
		if earlier == nil || earlier(g) == "" {
			return ""
		}
		problem = "applies to no group now, because the earlier " + earlier(g) + " takes " + g.Path
	}
	return problem
}

// repositoryPatternWarning is groupPatternWarning for repositories. An empty catalog says nothing about them.
func (f Fabric) repositoryPatternWarning(one string, earlier func(repository string) string) string {
	if f.snap.Len() == 0 || pattern.Repositories.Check(one) != nil { // the latter is a fault
		return ""
	}
	problem := "matches no repository now"
	taken := 0
	for repo := range f.snap.Repositories(one) {
		taken++
		if earlier == nil || earlier(repo) == "" || taken > maxCheckedRepositories {
			return ""
		}
		problem = "applies to no repository now, because the earlier " + earlier(repo) + " takes " + repo
	}
	return problem
}

// Budgets returns the warnings about the parts of budgets.
func (f Fabric) Budgets(all []*catalogv1.Budget) []string {
	var w warnings
	for _, b := range all {
		owner := "budget " + b.GetName()
		w.checkPatterns(owner, patternsOrEverything(b.GetGroups()), func(one string) string {
			return cmp.Or(f.groupPatternWarning(one, b.GetMatchLabels(), func(g plan.Group) string {
				if first := budget.For(all, g.Path, g.Labels); first != b {
					return "budget " + first.GetName()
				}
				return ""
			}), f.unusedLimitWarning(all, b, one, len(b.GetLink()) > 0, len(b.GetChildren()) > 0))
		})
		if len(b.GetLink()) > 0 && len(b.GetChildren()) > 0 {
			w.checkPatterns(owner, []string{"link", "children"}, func(key string) string {
				return f.unusedLimitWarning(all, b, pattern.Everything, key == "link", key == "children")
			})
		}
		w.checkTimezone(owner, b.GetTimezone())
	}
	return w
}

// unusedLimitWarning returns the problem of a pattern whose groups get a budget, but have none of the links that it limits: that to
// the parent, or those to the children. It returns "" if there is no such problem.
func (f Fabric) unusedLimitWarning(all []*catalogv1.Budget, b *catalogv1.Budget, one string, parent, children bool) (problem string) {
	for i, g := range f.groups {
		isChild := func(x plan.Group) bool { return path.Dir(x.Path) == g.Path }
		switch {
		case !catalog.MatchPatterns([]string{one}, nil, g.Path) || budget.For(all, g.Path, g.Labels) != b:
		case parent && i > 0, children && slices.ContainsFunc(f.groups, isChild):
			return ""
		case children:
			problem = "limits nothing now, because no group is below " + g.Path + "; the key link limits a group's own link"
		case parent:
			problem = "limits nothing, because headquarters has no parent; the key children limits its links"
		}
	}
	return problem
}

// patternsOrEverything returns the patterns of something that may have only a selector.
func patternsOrEverything(patterns []string) []string {
	if len(patterns) == 0 {
		return []string{pattern.Everything}
	}
	return patterns
}

// Plans returns the warnings about the stored plans.
func (f Fabric) Plans() []string {
	var w warnings
	for _, stored := range f.snap.Plans() {
		p, err := plan.Parse("plan", stored.GetFile(), time.LoadLocation)
		if err != nil { // that is a fault
			continue
		}
		for i, wave := range p.Waves {
			w.checkPatterns("plan "+p.Name+", wave "+wave.Name, patternsOrEverything(wave.Groups), func(one string) string {
				return f.groupPatternWarning(one, wave.MatchLabels, func(g plan.Group) string {
					for _, x := range p.Waves[:i] {
						if budget.Selects(&catalogv1.Budget{Groups: x.Groups, MatchLabels: x.MatchLabels}, g.Path, g.Labels) {
							return "wave " + x.Name
						}
					}
					return ""
				})
			})
		}
		w.checkTimezone("plan "+p.Name, p.Timezone)
	}
	return w
}

// Policies returns the warnings about the policies.
func (f Fabric) Policies() []string {
	var w warnings
	for _, p := range f.snap.Policies() {
		w.checkPatterns("policy "+p.GetName(), slices.DeleteFunc(slices.Clone(p.GetRepositories()), isEverything), func(one string) string {
			return f.repositoryPatternWarning(one, func(repo string) string {
				if first := f.snap.PolicyFor(repo).GetName(); first != p.GetName() {
					return "policy " + first
				}
				return ""
			})
		})
	}
	return w
}

// isEverything reports whether a pattern is that of a default, which is meant for what the others leave.
func isEverything(p string) bool { return p == pattern.Everything }

// Access returns the warnings about the bindings and the grants.
func (f Fabric) Access() []string {
	var w warnings
	check := func(what string, i int, groups, repositories []string) {
		owner := fmt.Sprintf("%s %d of the access table", what, i+1)
		w.checkPatterns(owner, groups, func(one string) string { return f.groupPatternWarning(one, nil, nil) })
		w.checkPatterns(owner, repositories, func(one string) string { return f.repositoryPatternWarning(one, nil) })
	}
	for i, g := range f.snap.Access().GetGrants() {
		check("grant", i, g.GetGroups(), g.GetRepositories())
	}
	for i, b := range f.snap.Access().GetBindings() {
		check("binding", i, b.GetGroups(), b.GetRepositories())
	}
	return w
}
