package sweep

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
)

// listRepositories lists the registry's repositories. After an error it returns those that came before it.
func (s *Sweeper) listRepositories(ctx context.Context) (repos []string, err error) {
	for name, err := range s.Registry.Repositories(ctx) {
		if err != nil {
			return repos, err
		}
		if repo, known := s.Names.CatalogName(name); known {
			repos = append(repos, repo)
		}
	}
	return repos, nil
}

// discoverRepositories returns those to sweep besides those of the catalog's records: the ones that the registry
// lists, those that the configuration names, and, if the list can't be read, those that are known already. At
// headquarters the baseline of each is made first. Below it only the first sweep reads all of them, to find
// blobs to mount.
func (s *Sweeper) discoverRepositories(ctx context.Context) []string {
	if !s.Config.Headquarters() {
		if !s.isFirstSweep {
			return nil
		}
		found, err := s.listRepositories(ctx)
		if err != nil {
			s.noteFailure(ctx, "", err)
		}
		return found
	}
	if err := s.Baseline.NoteInstalled(ctx); err != nil {
		s.noteFailure(ctx, "", err)
		return nil
	}
	losses, named := s.Baseline.LastLoss().Losses, s.Config.Registry.Repositories.List()
	found, err := s.listRepositories(ctx)
	switch {
	case err == nil:
	case causes.Refuses(err) && len(named) > 0:
		s.Logger.Debug("the registry does not list its repositories; those in registry.repositories are swept", "error", err)
	case causes.Refuses(err):
		s.noteFailure(ctx, "", fmt.Errorf("%w; if it can't be allowed, name the repositories in registry.repositories", err))
	default:
		s.noteFailure(ctx, "", err)
	}
	if s.unavailableErr != nil {
		return nil
	}
	if err != nil || !s.Baseline.ReposListed() {
		found = append(found, s.knownRepositories()...)
	}
	complete := err == nil && losses == s.Baseline.LastLoss().Losses
	if err := s.Baseline.EnterBaseline(found, named, complete); err != nil {
		s.noteFailure(ctx, "", err)
		return nil
	}
	pending := s.Baseline.PendingBaselines()
	s.listBaselines(ctx, slices.DeleteFunc(slices.Clone(pending), func(repo string) bool { return s.unreadBefore[repo] != nil }))
	return slices.Concat(found, named, pending)
}

// listBaselines lists the old tags of repositories, some at a time. What can't be listed stays pending. When
// no list has ended for listTimeout, the sweep continues without the rest; lists that have begun go on.
func (s *Sweeper) listBaselines(ctx context.Context, repos []string) {
	type result struct {
		repo string
		err  error
	}
	startCtx, stop := context.WithCancel(ctx)
	defer stop()
	results := make(chan result, len(repos))
	unfinished := map[string]bool{}
	for _, repo := range repos {
		unfinished[repo] = true
	}
	for repo := range unfinished { // in no order, so that the same ones are not always last
		s.baselineLists.Go(func() { results <- result{repo, s.Baseline.ListBaseline(ctx, startCtx, repo)} })
	}
	timer := time.NewTimer(s.listTimeout)
	defer timer.Stop()
	for len(unfinished) > 0 {
		select {
		case <-ctx.Done():
			return
		case r := <-results:
			delete(unfinished, r.repo)
			if r.err != nil {
				s.noteFailure(ctx, r.repo, r.err)
				if s.unavailableErr != nil {
					return
				}
			}
			timer.Reset(s.listTimeout)
		case <-timer.C:
			for repo := range unfinished {
				s.unread[repo] = fmt.Errorf("list tags %s: no answer yet", repo)
			}
			return
		}
	}
}

// knownRepositories returns those that are known without the registry's list: from records, notifications and
// publishes.
func (s *Sweeper) knownRepositories() []string {
	repos, err := s.Store.Repositories()
	if err != nil {
		s.Logger.Warn("the repositories in the store were not read", "error", err)
	}
	repos = slices.AppendSeq(repos, s.Desired.Catalog().Repositories("**"))
	repos = append(repos, s.Baseline.EnteredRepositories()...)
	slices.Sort(repos)
	return slices.Compact(repos)
}

// makeFirstBaseline makes the baseline of a registry that the agent has never seen, before the group has a
// catalog. That may take long, and what is pushed meanwhile is a push. It returns false when ctx ended first.
func (s *Sweeper) makeFirstBaseline(ctx context.Context) bool {
	changed, stop := s.Node.Watch()
	defer stop()
	needed := func() bool {
		waits := !s.Node.HasCatalog() || s.Node.Suspended()
		return s.Config.Headquarters() && waits && !s.Baseline.ReposListed() && s.Baseline.LastLoss().At.IsZero()
	}
	for failures := 0; needed(); failures++ {
		s.Begin(true)
		s.unreadBefore = nil
		s.unread = map[string]error{}
		s.discoverRepositories(ctx)
		if s.Baseline.ReposListed() {
			break
		}
		select {
		case <-ctx.Done():
			return false
		case <-changed:
		case <-time.After(queue.Delay(s.Env, failures, queue.BackoffMax, 0)):
		}
	}
	return ctx.Err() == nil
}
