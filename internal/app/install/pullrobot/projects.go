package pullrobot

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// Layout says which projects of headquarters are in which project of a site's Harbor. In the zero value each keeps its name.
type Layout struct {
	names   *rename.Map
	sources map[string][]string // the projects of headquarters that have images, by their project here
}

// LayoutOf returns the layout for the rules of registry.names, and the repositories that have images.
func LayoutOf(names *rename.Map, repositories iter.Seq[string]) Layout {
	l := Layout{names: names, sources: map[string][]string{}}
	for repo := range repositories {
		if here := projectOf(names.Name(repo)); !slices.Contains(l.sources[here], projectOf(repo)) {
			l.sources[here] = append(l.sources[here], projectOf(repo))
		}
	}
	return l
}

func projectOf(repo string) string {
	project, _, _ := strings.Cut(repo, "/")
	return project
}

// here returns the project that gets the images of a project of headquarters, unless a rule names single repositories.
func (l Layout) here(project string) string { return projectOf(l.names.Name(project + "/image")) }

// sourcesOf returns the projects of headquarters whose images are in a project here, or will be for an account.
func (l Layout) sourcesOf(a *catalogv1.PullAccount, project string) []string {
	if sources := l.sources[project]; len(sources) > 0 {
		return sources
	}
	return slices.DeleteFunc(append(namedProjects(a), project), func(p string) bool { return l.here(p) != project })
}

// Allows reports whether an account may pull all of a project, which may be harbor.AllProjects.
func (l Layout) Allows(a *catalogv1.PullAccount, project string) bool {
	whole, _ := wholeProjects(a)
	if slices.Contains(whole, "*") {
		return true
	}
	if project == harbor.AllProjects {
		return false
	}
	sources := l.sourcesOf(a, project)
	isForeign := func(p string) bool { return !catalog.MatchPatterns(whole, nil, p) }
	return len(sources) > 0 && !slices.ContainsFunc(sources, isForeign)
}

// Projects returns the sorted projects from which the robot of an account may pull, and those that the account names but
// Harbor lacks. It returns an error if the robot could not pull exactly what the account may.
func (l Layout) Projects(a *catalogv1.PullAccount, existing []string) (projects, missing []string, _ error) {
	if l.Allows(a, harbor.AllProjects) {
		return []string{harbor.AllProjects}, nil, nil
	}
	whole, narrower := wholeProjects(a)
	if len(narrower) > 0 {
		return nil, nil, fmt.Errorf("%s may pull %s, and Harbor can allow only whole projects", a.GetName(), narrower[0])
	}
	isOwn := func(p string) bool { return catalog.MatchPatterns(whole, nil, p) }
	for _, p := range slices.Sorted(slices.Values(existing)) {
		switch sources := l.sourcesOf(a, p); {
		case l.Allows(a, p):
			projects = append(projects, p)
		case slices.ContainsFunc(sources, isOwn):
			return nil, nil, fmt.Errorf("registry.names puts %s into the project %s, and %s may pull only some of them",
				strings.Join(sources, ", "), p, a.GetName())
		}
	}
	for _, p := range namedProjects(a) {
		if here := l.here(p); !slices.Contains(existing, here) && !slices.Contains(missing, here) {
			missing = append(missing, here)
		}
	}
	return projects, missing, nil
}

// wholeProjects returns patterns for the projects that an account may pull completely, and its patterns that select less.
func wholeProjects(a *catalogv1.PullAccount) (whole, narrower []string) {
	for _, p := range a.GetRepositories() {
		for _, one := range pattern.Alternatives(p) {
			switch project, rest, _ := strings.Cut(one, "/"); {
			case one == pattern.Everything:
				whole = append(whole, "*")
			case rest == pattern.Everything:
				whole = append(whole, project)
			default:
				narrower = append(narrower, one)
			}
		}
	}
	return whole, narrower
}

// namedProjects returns the projects that an account names without a wildcard.
func namedProjects(a *catalogv1.PullAccount) []string {
	whole, _ := wholeProjects(a)
	return slices.DeleteFunc(whole, func(p string) bool { return strings.ContainsAny(p, `*?[\`) })
}
