package tagrules

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/names/rename"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/harbor"
)

// maxParallelReads is the number of projects whose rules are read at the same time.
const maxParallelReads = 4

// Harbor is the part of *harbor.Client that reads rules.
type Harbor interface {
	TagRules(ctx context.Context, p harbor.ProjectDetails) (retention, immutable []harbor.TagRule, err error)
}

// Usage maps each project that fanout uses to the repositories that it uses there. An empty list means that
// the repositories are unknown.
type Usage map[string][]Repository

// Add adds a repository. r.Name must include the project.
func (u Usage) Add(r Repository) {
	project, name, _ := strings.Cut(r.Name, "/")
	r.Name = name
	u[project] = append(u[project], r)
}

// OwnRepositories returns the names that fanout's own repositories have in a site's registry, where the key
// registry.names may rename them. The first is the repository in which the agent holds images, to protect them
// from garbage collection.
func OwnRepositories(cfg *config.Config) []string {
	var rules []rename.Rule
	for _, r := range cfg.Registry.Names.List() {
		rules = append(rules, rename.Rule(r))
	}
	names, _ := rename.New(rules) // the configuration was validated
	return []string{
		names.Name(registry.HeldRepository),
		names.Name(registry.MarkerRepository),
		names.Name(registry.ScratchRepository),
	}
}

// Examine reads the rules of the projects in used from Harbor, and evaluates them. all are the projects that
// Harbor has, of which proxy caches are skipped. Examine adds fanout's own repositories to used.
//
// It sends at most two requests for each project, and stops at the first error. It then returns that error
// together with the findings for the projects that it has read.
func Examine(ctx context.Context, h Harbor, cfg *config.Config, all []harbor.ProjectDetails, used Usage) ([]Finding, error) {
	for _, name := range OwnRepositories(cfg) {
		used.Add(Repository{Name: name, Own: true})
	}

	// The entry of a project that is skipped or can't be read stays empty. It has no rules, and so gives no
	// findings.
	projects := make([]Project, len(all))
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(maxParallelReads)
	for i, p := range all {
		repositories, isUsed := used[p.Name]
		isProxyCache := p.Upstream != 0
		if !isUsed || isProxyCache {
			continue
		}

		g.Go(func() error {
			retention, immutable, err := h.TagRules(ctx, p)
			if err != nil {
				return fmt.Errorf("project %s: %w", p.Name, err)
			}
			projects[i] = Project{Name: p.Name, Retention: retention, Immutable: immutable, Repositories: repositories}
			return nil
		})
	}
	err := g.Wait()

	slices.SortFunc(projects, func(a, b Project) int { return cmp.Compare(a.Name, b.Name) })
	return Evaluate(cfg, projects), err
}
