package sweep

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// Harbor sends no webhook for a tag that is added through its API. So between sweeps, headquarters polls
// Harbor for the repositories that have changed most recently, which takes one request. It then looks for new
// and moved tags in them. Missing tags are left to the sweep, which can see whether many are missing at once.

const (
	// recentPollInterval is the time between two polls.
	recentPollInterval = 15 * time.Second
	// maxRecentRequests limits the requests that are spent on the repositories of one poll. Harbor counts a
	// pull as a change, so in a busy Harbor most of these repositories have no new tag.
	maxRecentRequests = 15
)

// recentTracker tracks which of the recently changed repositories must be read.
type recentTracker struct {
	// Both maps are keyed by the repository's name in the registry.
	listed map[string]registry.RecentRepository // the result of the last poll
	due    map[string]dueRepository             // the repositories that have changed and have not been read since
}

// dueRepository is a repository that is waiting to be read.
type dueRepository struct {
	since          time.Time
	mayBeOnlyPulls bool // whether pulls may explain all of its changes
}

// update compares the result of a poll with the previous one, and marks the changed repositories as due. After
// the first poll, all listed repositories are due.
func (r *recentTracker) update(list []registry.RecentRepository) {
	listed := make(map[string]registry.RecentRepository, len(list))
	for _, current := range list {
		listed[current.Name] = current
		previous, wasListed := r.listed[current.Name]
		if previous == current {
			continue
		}

		due, isDue := r.due[current.Name]
		if !isDue {
			due = dueRepository{since: time.Now(), mayBeOnlyPulls: true}
		}
		// Pulls explain the changes only if the count of pulls has changed at each of them.
		wasPulled := wasListed && previous.Pulls != current.Pulls
		due.mayBeOnlyPulls = due.mayBeOnlyPulls && wasPulled
		r.due[current.Name] = due
	}
	r.listed = listed

	// A repository that has dropped out of the list is left to the sweep.
	maps.DeleteFunc(r.due, func(name string, _ dueRepository) bool { return listed[name].Name == "" })
}

// dueInOrder returns the names of the due repositories in the order in which to read them. The repositories
// that may only have been pulled come last. Otherwise, those that have waited longest come first.
func (r *recentTracker) dueInOrder() []string {
	return slices.SortedFunc(maps.Keys(r.due), func(nameA, nameB string) int {
		a := r.due[nameA]
		b := r.due[nameB]
		if a.mayBeOnlyPulls && !b.mayBeOnlyPulls {
			return 1
		}
		if b.mayBeOnlyPulls && !a.mayBeOnlyPulls {
			return -1
		}
		return cmp.Or(a.since.Compare(b.since), cmp.Compare(nameA, nameB))
	})
}

// WatchRecent queues the tags that are added or moved in headquarters' Harbor between sweeps, until ctx ends.
// At any other site it returns at once.
func (s *Sweeper) WatchRecent(ctx context.Context) {
	if !s.Config.Headquarters() || s.Config.Registry.Type != registry.TypeHarbor {
		return
	}

	tracker := recentTracker{due: map[string]dueRepository{}}
	pause := recentPollInterval
	for wait.Sleep(ctx, pause) {
		requests := s.pollRecent(ctx, &tracker)
		// If one large repository has exceeded the limit, a longer pause keeps the average rate of requests.
		pause = max(recentPollInterval, recentPollInterval*time.Duration(requests)/maxRecentRequests)
	}
}

// pollRecent polls Harbor once, and reads the due repositories until maxRecentRequests are spent. It returns an
// estimate of the requests for these repositories.
func (s *Sweeper) pollRecent(ctx context.Context, tracker *recentTracker) (requests int) {
	// Skip the poll if Harbor's list does not reflect changes, if an urgent sweep is still comparing the registry
	// with the catalog, or if the registry's last check has failed.
	if !s.harborListsChanges.Load() || s.Comparing() || s.Checks.State().Err != nil {
		return 0
	}

	list, err := s.Registry.RecentRepositories(ctx)
	if err != nil {
		s.Logger.Debug("Harbor did not list which repositories changed", "error", err)
		return 0
	}
	tracker.update(list)

	for _, name := range tracker.dueInOrder() {
		if requests >= maxRecentRequests {
			break
		}
		delete(tracker.due, name)
		n, err := s.queueChanged(ctx, name)
		requests += n
		if err != nil && !errors.Is(err, registry.ErrNotFound) {
			s.Logger.Debug("a changed repository is left to the next sweep", "repository", name, "error", err)
		}
	}
	return requests
}

// queueChanged queues the new and the moved tags of a repository. name is the repository's name in the
// registry. It returns an estimate of the number of requests that this causes.
//
// It skips fanout's own repositories and proxy caches. It also skips a repository whose baseline (its tags
// from before the agent was installed) is not listed yet, since old tags would look like pushes.
func (s *Sweeper) queueChanged(ctx context.Context, name string) (requests int, err error) {
	repo, known := s.Names.CatalogName(name)
	if !known || desired.IsOwnRepository(repo) {
		return 0, nil
	}
	if s.Registry.InProxyCache(repo) || !s.Baseline.HasBaseline(repo) {
		return 0, nil
	}

	// If the list fails, any tags that it has returned are still handled.
	tags, listErr := s.Registry.TagDigests(ctx, repo)
	requests = 2 + len(tags)/harborPageSize
	for tag, served := range tags {
		ref := catalog.Ref{Repository: repo, Tag: tag}
		mayBePush, err := s.isNewOrMoved(ref, served)
		if err != nil {
			return requests, err
		}
		if mayBePush {
			requests++
			s.Queue.AddUnlessWaiting(queue.KeyOf(ref))
		}
	}
	return requests, listErr
}

// isNewOrMoved reports whether a listed tag may be published, and is new or points to a new image. served is its
// digest, or empty if Harbor's list does not show that.
func (s *Sweeper) isNewOrMoved(ref catalog.Ref, served string) (bool, error) {
	// A fallback tag only lists the referrers of an image.
	if _, isFallback := registry.IsFallbackTag(ref.Tag); isFallback || !s.Desired.Publishes(ref) {
		return false, nil
	}

	stored, err := s.Refs.Stored(ref)
	if err != nil {
		return false, err
	}
	if stored.Existing {
		return false, nil // The registry had the tag before the agent was installed.
	}

	// stored.Base is the digest that this site has last recorded for the tag.
	_, rec := s.Desired.Record(ref)
	isNew := stored.Base == "" && catalog.TagDigest(rec) == ""
	hasMoved := served != "" && served != stored.Base && served != catalog.TagDigest(rec)
	return isNew || hasMoved, nil
}
