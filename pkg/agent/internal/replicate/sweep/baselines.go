package sweep

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/fanout-io/fanout/pkg/agent/internal/model/causes"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
)

// The baseline of a repository is the list of the tags that it had before the agent was installed. These old
// tags must not be mistaken for pushes. So at headquarters, a sweep lists the baseline of a repository before
// it examines the repository's tags. Until then, the baseline is "pending". Package history (s.Baseline)
// stores the baselines.
//
// noteFailure sets s.unavailableErr if the whole registry is down, which ends the work.

// listRepositories lists the registry's repositories, by their names in the catalog. If the list fails
// halfway, it returns the error together with the repositories that it has read so far.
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

// discoverRepositories returns the repositories to sweep in addition to those that have records in the
// catalog. The result may contain duplicates.
func (s *Sweeper) discoverRepositories(ctx context.Context) []string {
	if s.Config.Headquarters() {
		return s.discoverAndListBaselines(ctx)
	}

	// Below headquarters, only the first sweep reads the registry's other repositories. It does so to find blobs
	// that deliveries can mount instead of fetching them.
	if !s.isFirstSweep {
		return nil
	}
	found, err := s.listRepositories(ctx)
	if err != nil {
		s.noteFailure(ctx, repositoryList, err)
	}
	return found
}

// discoverAndListBaselines is discoverRepositories at headquarters. It returns the repositories that the registry
// lists, those that the configuration names, and those with a pending baseline. It also lists the pending
// baselines.
func (s *Sweeper) discoverAndListBaselines(ctx context.Context) []string {
	if err := s.Baseline.NoteInstalled(ctx); err != nil {
		s.noteFailure(ctx, repositoryList, err)
		return nil
	}

	lossesBefore := s.Baseline.LastLoss().Losses
	configured := s.Config.Registry.Repositories.List()
	found, listErr := s.listRepositories(ctx)
	if listErr != nil {
		s.noteListFailure(ctx, listErr, len(configured) > 0)
	}
	if s.unavailableErr != nil {
		return nil
	}

	// If the list has failed, or has never been read completely, add the repositories that are known without it.
	if listErr != nil || !s.Baseline.ReposListed() {
		found = append(found, s.knownRepositories()...)
	}

	// The list is not complete if the registry has lost its content, by a wipe or a restore, while it was
	// being read.
	isComplete := listErr == nil && lossesBefore == s.Baseline.LastLoss().Losses
	if err := s.Baseline.EnterBaseline(found, configured, isComplete); err != nil {
		s.noteFailure(ctx, repositoryList, err)
		return nil
	}

	// The repositories that the last sweep could not read are left to retryRepository.
	pending := s.Baseline.PendingBaselines()
	toList := slices.DeleteFunc(slices.Clone(pending), func(repo string) bool { return s.unreadBefore[repo] != nil })
	s.listBaselines(ctx, toList)
	return slices.Concat(found, configured, pending)
}

// noteListFailure handles an error of the list of repositories at headquarters. A registry may refuse that list.
// That is no failure if the configuration names the repositories.
func (s *Sweeper) noteListFailure(ctx context.Context, err error, areConfigured bool) {
	switch {
	case !causes.Refuses(err):
		s.noteFailure(ctx, repositoryList, err)
	case areConfigured:
		s.Logger.Debug("the registry does not list its repositories; those in registry.repositories are swept",
			"error", err)
	default:
		s.noteFailure(ctx, repositoryList,
			fmt.Errorf("%w; if it can't be allowed, name the repositories in registry.repositories", err))
	}
}

// listBaselines lists the baselines of repositories, several at a time. A baseline that can't be listed stays
// pending. If no list has finished for listTimeout, it returns without waiting for the rest. The lists that
// have already begun then continue in the background.
func (s *Sweeper) listBaselines(ctx context.Context, repos []string) {
	type result struct {
		repo string
		err  error
	}

	// startCtx ends when this function returns, so that no further list begins after that.
	startCtx, stop := context.WithCancel(ctx)
	defer stop()

	results := make(chan result, len(repos))
	unfinished := map[string]bool{}
	for _, repo := range repos {
		unfinished[repo] = true
	}

	// Range over the map for its random order, so that the same repositories are not always last.
	for repo := range unfinished {
		s.baselineLists.Go(func() {
			err := s.Baseline.ListBaseline(ctx, startCtx, repo)
			results <- result{repo: repo, err: err}
		})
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

// knownRepositories returns the sorted repositories that are known without the registry's list, from records,
// notifications and publishes.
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

// makeFirstBaseline lists the baselines of a new registry while headquarters is still waiting for its catalog.
// That wait may be long, and a tag that is pushed meanwhile must count as a push.
//
// It retries until the repositories are listed or the catalog arrives. Below headquarters it does nothing. alive
// is false if ctx has ended.
func (s *Sweeper) makeFirstBaseline(ctx context.Context) (alive bool) {
	changed, stop := s.Node.Watch()
	defer stop()

	for failures := 0; s.needsFirstBaseline(); failures++ {
		// This is not a sweep, but discoverRepositories needs the state of one: an urgent sweep without
		// earlier failures.
		s.Begin(true /* urgent */)
		s.unreadBefore = nil
		s.unread = map[string]error{}
		s.discoverRepositories(ctx) // called only because it lists the baselines
		if s.Baseline.ReposListed() {
			break
		}

		select {
		case <-ctx.Done():
			return false
		case <-changed:
		case <-time.After(queue.Delay(s.Env, failures, queue.BackoffMax, 0 /* minDelay */)):
		}
	}
	return ctx.Err() == nil
}

// needsFirstBaseline reports whether this is a headquarters that has a new registry, and waits for its catalog.
func (s *Sweeper) needsFirstBaseline() bool {
	isWaitingForCatalog := !s.Node.HasCatalog() || s.Node.Suspended()
	if !s.Config.Headquarters() || !isWaitingForCatalog {
		return false
	}

	// The registry is new if its repositories were never listed and it has had no wipe or restore.
	return !s.Baseline.ReposListed() && s.Baseline.LastLoss().At.IsZero()
}
