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

// Layout maps the projects of headquarters to the projects of a site's Harbor, which this file calls local
// projects. The two differ if the site's registry.names renames repositories. In the zero value, each project
// keeps its name.
//
// A pull account names repositories as headquarters does, but its robot gets rights to whole local projects.
// For example, if shop/web and bank/api are both stored in the local project "mirror", only an account that
// allows both shop/** and bank/** may pull from "mirror".
type Layout struct {
	names *rename.Map // the rules of registry.names
	// sources maps each local project to the projects of headquarters whose images it contains.
	sources map[string][]string
}

// LayoutOf returns the layout that results from names, the rules of registry.names. repositories are the
// repositories that have images, with the names that they have at headquarters.
func LayoutOf(names *rename.Map, repositories iter.Seq[string]) Layout {
	l := Layout{names: names, sources: map[string][]string{}}
	for repo := range repositories {
		source := projectOf(repo)
		local := projectOf(names.Name(repo))
		if !slices.Contains(l.sources[local], source) {
			l.sources[local] = append(l.sources[local], source)
		}
	}
	return l
}

// projectOf returns the project of a repository, which is the first element of its name.
func projectOf(repo string) string {
	project, _, _ := strings.Cut(repo, "/")
	return project
}

// localProject returns the local project that gets the images of a project of headquarters. It does not
// consider rules that rename single repositories.
func (l Layout) localProject(project string) string {
	// The rules rename repositories, so ask for an arbitrary repository in the project.
	return projectOf(l.names.Name(project + "/image"))
}

// sourcesOf returns the projects of headquarters whose images are in a local project, or are expected there.
func (l Layout) sourcesOf(a *catalogv1.PullAccount, local string) (sources []string) {
	if known := l.sources[local]; len(known) > 0 {
		return known
	}

	// The local project has no images yet, and the rules map names in one direction only. So try the likely
	// sources: the projects that the account names, and the project with the same name.
	for _, candidate := range append(namedProjects(a), local) {
		if l.localProject(candidate) == local {
			sources = append(sources, candidate)
		}
	}
	return sources
}

// Allows reports whether an account may pull every repository of a local project. local may be
// harbor.AllProjects.
func (l Layout) Allows(a *catalogv1.PullAccount, local string) bool {
	whole, _ := wholeProjects(a)
	allowsEverything := slices.Contains(whole, "*")
	if allowsEverything {
		return true
	}
	if local == harbor.AllProjects {
		return false
	}

	sources := l.sourcesOf(a, local)
	if len(sources) == 0 {
		return false // nothing shows that the project has images of the account
	}
	return countMatches(whole, sources) == len(sources)
}

// countMatches returns how many of the projects match one of the patterns.
func countMatches(patterns, projects []string) (n int) {
	for _, p := range projects {
		if catalog.MatchPatterns(patterns, nil /* exclude */, p) {
			n++
		}
	}
	return n
}

// Projects returns the sorted local projects from which the robot of an account may pull. existing are the
// projects that the Harbor has, and missing are the projects that the account names and the Harbor lacks.
// Harbor grants rights only for whole projects, so Projects returns an error if the account may pull only a
// part of a project.
func (l Layout) Projects(account *catalogv1.PullAccount, existing []string) (projects, missing []string, _ error) {
	if l.Allows(account, harbor.AllProjects) {
		return []string{harbor.AllProjects}, nil, nil
	}
	whole, narrower := wholeProjects(account)
	if len(narrower) > 0 {
		return nil, nil, fmt.Errorf("%s may pull %s, and Harbor can allow only whole projects", account.GetName(), narrower[0])
	}

	for _, local := range slices.Sorted(slices.Values(existing)) {
		if l.Allows(account, local) {
			projects = append(projects, local)
			continue
		}
		// The robot does not get this project, so the account must allow none of its sources.
		if sources := l.sourcesOf(account, local); countMatches(whole, sources) > 0 {
			return nil, nil, fmt.Errorf("registry.names puts %s into the project %s, and %s may pull only some of them",
				strings.Join(sources, ", "), local, account.GetName())
		}
	}
	return projects, l.missingLocalProjects(account, existing), nil
}

// missingLocalProjects returns the local projects that an account needs for the projects that it names, and that
// are not among existing.
func (l Layout) missingLocalProjects(account *catalogv1.PullAccount, existing []string) (missing []string) {
	for _, p := range namedProjects(account) {
		local := l.localProject(p)
		if !slices.Contains(existing, local) && !slices.Contains(missing, local) {
			missing = append(missing, local)
		}
	}
	return missing
}

// wholeProjects divides the repository patterns of an account. whole has patterns for the names of the
// projects that the account may pull completely: "shop" for "shop/**", and "*" for "**". narrower has the
// repository patterns that select only a part of a project, such as "shop/web".
func wholeProjects(a *catalogv1.PullAccount) (whole, narrower []string) {
	for _, p := range a.GetRepositories() {
		// The alternatives of "{a,b}/**" are "a/**" and "b/**".
		for _, alternative := range pattern.Alternatives(p) {
			project, rest, _ := strings.Cut(alternative, "/")
			switch {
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

// namedProjects returns the whole projects that an account names literally: "shop" for "shop/**", but nothing
// for "team-*/**".
func namedProjects(a *catalogv1.PullAccount) []string {
	whole, _ := wholeProjects(a)
	return slices.DeleteFunc(whole, func(p string) bool { return strings.ContainsAny(p, `*?[\`) })
}
