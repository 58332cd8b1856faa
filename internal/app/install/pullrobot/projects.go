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
		if local := projectOf(names.Name(repo)); !slices.Contains(l.sources[local], projectOf(repo)) {
			l.sources[local] = append(l.sources[local], projectOf(repo))
		}
	}
	return l
}

func projectOf(repo string) string {
	project, _, _ := strings.Cut(repo, "/")
	return project
}

// localProject returns the project that gets the images of a project of headquarters, unless a rule names single repositories.
func (l Layout) localProject(project string) string {
	return projectOf(l.names.Name(project + "/image"))
}

// sourcesOf returns the projects of headquarters whose images are in a project here, or will be for an account.
func (l Layout) sourcesOf(a *catalogv1.PullAccount, project string) []string {
	if sources := l.sources[project]; len(sources) > 0 {
		return sources
	}
	return slices.DeleteFunc(append(namedProjects(a), project), func(p string) bool { return l.localProject(p) != project })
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
	isForbidden := func(p string) bool { return !catalog.MatchPatterns(whole, nil, p) }
	return len(sources) > 0 && !slices.ContainsFunc(sources, isForbidden)
}

// Projects returns the sorted projects from which the robot of an account may pull, and those that the account names but
// Harbor lacks. It returns an error if the robot could not pull exactly what the account may.
func (l Layout) Projects(account *catalogv1.PullAccount, existing []string) (projects, missing []string, _ error) {
	if l.Allows(account, harbor.AllProjects) {
		return []string{harbor.AllProjects}, nil, nil
	}
	whole, narrower := wholeProjects(account)
	if len(narrower) > 0 {
		return nil, nil, fmt.Errorf("%s may pull %s, and Harbor can allow only whole projects", account.GetName(), narrower[0])
	}
	isAllowed := func(p string) bool { return catalog.MatchPatterns(whole, nil, p) }
	for _, p := range slices.Sorted(slices.Values(existing)) {
		switch sources := l.sourcesOf(account, p); {
		case l.Allows(account, p):
			projects = append(projects, p)
		case slices.ContainsFunc(sources, isAllowed):
			return nil, nil, fmt.Errorf("registry.names puts %s into the project %s, and %s may pull only some of them",
				strings.Join(sources, ", "), p, account.GetName())
		}
	}
	for _, p := range namedProjects(account) {
		if local := l.localProject(p); !slices.Contains(existing, local) && !slices.Contains(missing, local) {
			missing = append(missing, local)
		}
	}
	return projects, missing, nil
}

// wholeProjects returns patterns for the projects that an account may pull completely, and its patterns that select less.
func wholeProjects(a *catalogv1.PullAccount) (whole, narrower []string) {
	for _, p := range a.GetRepositories() {
		for _, alternative := range pattern.Alternatives(p) {
			switch project, rest, _ := strings.Cut(alternative, "/"); {
			case alternative == pattern.Everything:
				whole = append(whole, "*")
			case rest == pattern.Everything:
				whole = append(whole, project)
			default:
				narrower = append(narrower, alternative)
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
