package harborsetup

import (
	"context"
	"slices"
	"strings"

	"github.com/fanout-io/fanout/internal/app/install/tagrules"
	"github.com/fanout-io/fanout/internal/names/pattern"
	"github.com/fanout-io/fanout/pkg/harbor"
	"github.com/fanout-io/fanout/pkg/view"
)

// setUpProjects prepares fanout's own project in Harbor, and checks the rules of the projects. The agent works
// without either step, so a failure only results in a note.
//
// fanout's own project is the one in which the agent holds images: it gives them extra tags there, which protect
// them from garbage collection.
func (s *Setup) setUpProjects(ctx context.Context) {
	projects, err := s.harbor.ProjectDetails(ctx)
	if err != nil {
		s.note("The projects were not checked: %s", view.Clean(err.Error()))
		return
	}

	ownRepos := tagrules.OwnRepositories(s.agent.config)
	heldRepo := ownRepos[0] // such as "fanout/held"
	if ownProject, _, hasProject := strings.Cut(heldRepo, "/"); hasProject {
		if err := s.setUpOwnProject(ctx, projects, ownProject, ownRepos); err != nil {
			s.note("Make sure that the project %s is private and has no quota. That failed here: %s",
				ownProject, view.Clean(err.Error()))
		}
	}

	s.noteHarmfulRules(ctx, projects)
}

// noteHarmfulRules adds a note about each rule for retention or immutable tags that interferes with the agent.
func (s *Setup) noteHarmfulRules(ctx context.Context, projects []harbor.ProjectDetails) {
	used := tagrules.Usage{}
	for _, p := range projects {
		if s.agent.mayUse(p.Name) {
			used[p.Name] = nil // the repositories are unknown, so Examine checks the rules against examples
		}
	}

	// After an error, findings still covers the projects that were read.
	findings, err := tagrules.Examine(ctx, s.harbor, s.agent.config, projects, used)
	for _, f := range findings {
		intro := "Warning: in"
		// A latent finding does no harm yet, so it is not called a warning.
		if f.Latent {
			intro = "Before you pin or purge an image: in"
		}
		s.note("%s %s, %s.\n  Fix: %s.", intro, view.Clean(f.Where()), view.Clean(f.Problem), view.Clean(f.Fix))
	}
	if err != nil {
		s.note("Not all rules for retention and immutable tags were checked: %s", view.Clean(err.Error()))
	}
}

// setUpOwnProject makes sure that fanout's own project exists, is private and has no quota. Then nobody else
// can read the images that the agent holds there, and no quota blocks them. A project with repositories other
// than ownRepos is left unchanged, since people may depend on its settings.
func (s *Setup) setUpOwnProject(ctx context.Context, projects []harbor.ProjectDetails, name string, ownRepos []string) error {
	i := slices.IndexFunc(projects, func(project harbor.ProjectDetails) bool { return project.Name == name })
	if i < 0 {
		return s.changeProject(name, "created, private and without a quota",
			func() error { return s.harbor.CreatePrivateProject(ctx, name) })
	}

	project := projects[i].Project
	isPublic := projects[i].Metadata.Public == "true"
	hasQuota, err := s.harbor.HasQuota(ctx, project)
	if err != nil {
		return err
	}
	if !isPublic && !hasQuota {
		return nil
	}

	repositories, err := s.harbor.SomeRepositories(ctx, project)
	if err != nil {
		return err
	}
	isForeign := func(repo string) bool { return !slices.Contains(ownRepos, repo) }
	if i := slices.IndexFunc(repositories, isForeign); i >= 0 {
		s.note("Warning: the project %s must be private and have no quota, since the agent holds images of all projects "+
			"there. It was not changed, because it also has %s.\n  Fix: change the project in Harbor, or move the other "+
			"repositories and run this command again.", name, view.Clean(repositories[i]))
		return nil
	}

	if isPublic {
		err := s.changeProject(name, "made private", func() error { return s.harbor.MakePrivate(ctx, project) })
		if err != nil {
			return err
		}
	}
	if hasQuota {
		return s.changeProject(name, "freed of its quota", func() error { return s.harbor.RemoveQuota(ctx, project) })
	}
	return nil
}

// changeProject calls change unless this is a dry run, and adds a note. what describes the change, as in "made
// private".
func (s *Setup) changeProject(name, what string, change func() error) error {
	tense := "would be"
	if !s.opts.DryRun {
		if err := change(); err != nil {
			return err
		}
		tense = "was"
	}

	s.report.Changed = true
	s.note("The project %s, where the agent holds images, %s %s.", name, tense, what)
	return nil
}

// mayUse reports whether the agent may publish from a project, or deliver to it. It returns true if that can't
// be decided, because there is no configuration or because registry.names renames the repositories.
func (a agent) mayUse(project string) bool {
	cfg := a.config
	renamesRepos := cfg.Registry.Names != ""
	if !a.isConfigured() || renamesRepos {
		return true
	}

	patterns, exclude := cfg.Subscribe.Repositories, cfg.Subscribe.Exclude
	if cfg.Headquarters() {
		patterns, exclude = cfg.Publish.Repositories, cfg.Publish.Exclude
	}

	wholeProject := project + "/**"
	if slices.Contains(exclude, wholeProject) {
		return false
	}
	for _, p := range patterns {
		// Overlap does not accept braces, so "{a,b}/x" is first expanded to "a/x" and "b/x".
		for _, alternative := range pattern.Alternatives(p) {
			if pattern.Overlap(alternative, wholeProject) {
				return true
			}
		}
	}
	return false
}
