package causes

import (
	"maps"
	"slices"
	"sync"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/internal/wait"
)

// maxToCreate limits the number of repositories or projects that one fix asks a person to create.
const maxToCreate = 20

// Missing collects the repositories that the registry lacks and does not create on a push, so that a person can
// create all of them at once. For example, Amazon ECR accepts pushes only to repositories that were created
// beforehand, and a Harbor may require the same for projects. Missing is safe for concurrent use.
type Missing struct {
	// Found is set whenever NoteMissing adds a repository.
	Found wait.Notifier

	mu    sync.Mutex
	repos map[string]bool // the keys are the names in the catalog, not the names in the registry
}

// NewMissing returns an empty set of missing repositories.
func NewMissing() *Missing { return &Missing{Found: wait.NewNotifier()} }

// Replace replaces the set of missing repositories, and returns the previous set.
func (m *Missing) Replace(repos map[string]bool) (before map[string]bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	before = m.repos
	m.repos = repos
	return before
}

// Has reports whether a repository is missing.
func (m *Missing) Has(repo string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.repos[repo]
}

// All returns the missing repositories, sorted.
func (m *Missing) All() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	return slices.Sorted(maps.Keys(m.repos))
}

func (m *Missing) add(repo string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.repos == nil {
		m.repos = map[string]bool{}
	}
	m.repos[repo] = true
}

// NoteMissing adds a repository to x.Missing if err, the error of a push to it, means that the repository or
// its project must be created first.
func (x *Explainer) NoteMissing(repo string, err error) {
	if x.MustCreate(err) && !x.Missing.Has(repo) {
		x.Missing.add(repo)
		x.Missing.Found.Set()
	}
}

// MustCreate reports whether a push failed because a person must create something first: a project in Harbor,
// or a repository in other registries.
func (x *Explainer) MustCreate(err error) bool {
	return err != nil && causeOf(x.markMissingAccount(err)).Name == x.MissingCause()
}

// MissingCause returns the cause that a push has at this site if something must be created first:
// cause.NoProject for Harbor, and cause.NoRepository for other registries.
func (x *Explainer) MissingCause() string {
	if x.Config.Registry.Type == registry.TypeHarbor {
		return cause.NoProject
	}
	return cause.NoRepository
}

// ToCreate returns a phrase that names what a person must create, such as "repositories a, b and 3 more". It
// names projects if missingCause is cause.NoProject, and otherwise repositories. It spells out at most limit
// names.
//
// The list covers all repositories that are known to be missing. If repo is not empty, its name or its project
// is always among the names that are spelled out.
func (x *Explainer) ToCreate(missingCause, repo string, limit int) *sentence.Sentence {
	names := x.namesToCreate(missingCause)
	if repo != "" {
		names = withNameDisplayed(names, x.nameToCreate(missingCause, repo), limit)
	}

	switch {
	case missingCause == cause.NoProject && len(names) == 1:
		return sentence.New("project", "project %s", names[0])
	case missingCause == cause.NoProject:
		return sentence.New("projects", "projects %s", sentence.List(names, limit))
	case len(names) == 1:
		return sentence.New("repository", "repository %s", names[0])
	}
	return sentence.New("repositories", "repositories %s", sentence.List(names, limit))
}

// namesToCreate returns the sorted names of all projects, or of all repositories, that are known to be missing.
func (x *Explainer) namesToCreate(missingCause string) (names []string) {
	if missingCause != x.MissingCause() {
		return nil // x.Missing covers only the kind of thing that this site's registry needs created.
	}

	for _, repo := range x.Missing.All() {
		names = append(names, x.nameToCreate(missingCause, repo))
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// nameToCreate returns the name in this site's registry of a repository or, for cause.NoProject, of its project.
func (x *Explainer) nameToCreate(missingCause, repo string) string {
	if missingCause == cause.NoProject {
		return x.ProjectHere(repo)
	}
	return x.Names.Rules.Name(repo)
}

// withNameDisplayed returns names with name among the first limit of them. It keeps their order if it can, so that
// the fixes of all refs have the same text. Otherwise it puts name first.
func withNameDisplayed(names []string, name string, limit int) []string {
	if i := slices.Index(names, name); i >= 0 && i < limit {
		return names
	}
	others := slices.DeleteFunc(names, func(other string) bool { return other == name })
	return append([]string{name}, others...)
}
