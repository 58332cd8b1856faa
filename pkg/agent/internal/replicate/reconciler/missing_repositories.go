package reconciler

import (
	"context"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Some registries, such as Amazon ECR, do not create a repository on a push: a person must create it first. In
// Harbor, the same can be true of projects. When a push is refused for that reason, the agent tests all
// repositories that it needs, so that the person can create all missing ones at once.

const (
	// searchTimeout bounds a search. It is short, since 'fanoutctl doctor' waits for the result.
	searchTimeout = 6 * time.Second
	// searchInterval is the time between two searches while a repository is missing.
	searchInterval = 15 * time.Second
	// MaxSearched is the largest number of repositories that a search tests, and that 'fanoutctl doctor'
	// names.
	MaxSearched = 100
)

// Missing searches for the repositories that a person must create. It stores the result in Explainer.Missing.
type Missing struct {
	Registry  *local.Registry
	Desired   *desired.View
	Refs      *refs.Table
	Explainer *causes.Explainer
	Queue     interface{ Add(queue.Key) }

	// searching is held during a search, so that only one runs at a time.
	searching wait.Lock
}

// Run starts a search when a push has failed because its repository is missing, and repeats it until no
// repository is missing. Explainer.Missing.Found signals such a push. Run returns when ctx ends.
func (m *Missing) Run(ctx context.Context) {
	for {
		if len(m.Explainer.Missing.All()) == 0 {
			select {
			case <-ctx.Done():
				return
			case <-m.Explainer.Missing.Found:
			}
		}

		m.Search(ctx)
		if !wait.Sleep(ctx, searchInterval) {
			return
		}
	}
}

// Search finds out which of the repositories that this site needs are missing. Refs that have failed because
// of a repository that now exists are retried at once.
func (m *Missing) Search(ctx context.Context) {
	if m.searching.Lock(ctx) != nil {
		return
	}
	defer m.searching.Unlock()

	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()

	missing := m.findMissing(ctx, m.neededRepositories())
	wasMissing := m.Explainer.Missing.Replace(missing)
	m.updatePendingRefs(wasMissing, missing)
}

// findMissing tests the first MaxSearched repositories, and returns the set of the missing ones. A repository
// keeps its previous result if it is not tested, or if its test fails for another reason.
func (m *Missing) findMissing(ctx context.Context, repos []string) map[string]bool {
	isMissing := make([]bool, len(repos))
	var g errgroup.Group
	g.SetLimit(queue.PerRepository)
	for i, repo := range repos {
		isMissing[i] = m.Explainer.Missing.Has(repo)
		if i >= MaxSearched {
			continue
		}
		g.Go(func() error {
			err := m.tryRepository(ctx, repo)
			switch {
			case err == nil:
				isMissing[i] = false
			case m.Explainer.MustCreate(err):
				isMissing[i] = true
			}
			return nil
		})
	}
	_ = g.Wait() // the tests return no errors

	missing := map[string]bool{}
	for i, repo := range repos {
		if isMissing[i] {
			missing[repo] = true
		}
	}
	return missing
}

// updatePendingRefs applies the result of a search to the refs that have failed because of a missing
// repository or project. It retries the refs whose repository exists now, and updates the advice for the
// others. wasMissing and isMissing are the sets of missing repositories before and after the search.
func (m *Missing) updatePendingRefs(wasMissing, isMissing map[string]bool) {
	pending, _ := m.Refs.PendingRefs()
	for report := range pending {
		// GetTrouble is the cause of the ref's failure, and its GetMend is the advice on how to fix it.
		exact := causes.Exact(report.GetTrouble())
		if exact != cause.NoRepository && exact != cause.NoProject {
			continue
		}

		ref := catalog.Ref{Repository: report.GetRepository(), Tag: report.GetTag()}
		if wasMissing[ref.Repository] && !isMissing[ref.Repository] {
			m.Queue.Add(queue.KeyOf(ref))
			continue
		}
		if fix := m.Explainer.FixFor(exact, ref); fix.GetText() != report.GetTrouble().GetMend() {
			m.Refs.SetFix(ref, exact, fix)
		}
	}
}

// neededRepositories returns the repositories to test: the agent's own, and those of pending refs. Any other
// repository that the site needs already has a tag, so it exists. Repositories in shadow mode are left out.
func (m *Missing) neededRepositories() []string {
	needed := map[string]bool{registry.MarkerRepository: true, registry.ScratchRepository: true}
	snap := m.Desired.Catalog()
	pending, _ := m.Refs.PendingRefs()
	for p := range pending {
		record, ok := snap.Get(catalog.Ref{Repository: p.GetRepository(), Tag: p.GetTag()})
		if ok && !catalog.Tombstone(record) {
			needed[p.GetRepository()] = true
		}
	}

	maps.DeleteFunc(needed, func(repo string, _ bool) bool { return m.Desired.Shadows(repo) })

	// The repositories that are known to be missing come first, since a search tests only the first
	// MaxSearched.
	var knownMissing []string
	for _, repo := range m.Explainer.Missing.All() {
		if needed[repo] {
			knownMissing = append(knownMissing, repo)
			delete(needed, repo)
		}
	}
	others := slices.Sorted(maps.Keys(needed))
	return slices.Concat(knownMissing, others)
}

// tryRepository uploads a blob of two bytes to a repository. Only an upload reveals whether the registry
// creates the repository on a push.
func (m *Missing) tryRepository(ctx context.Context, repo string) error {
	if err := m.Registry.EnsureRepository(ctx, repo); err != nil {
		return err
	}
	return m.Registry.PutBlob(ctx, repo, "{}")
}
