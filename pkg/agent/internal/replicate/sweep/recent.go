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

// Harbor sends no webhook for a tag that is added through its API. So between sweeps, headquarters asks it which
// repositories changed last. That is one request. Missing tags are left to the sweep, which sees whether they are many.

const (
	// recentPollInterval is the time between two such questions.
	recentPollInterval = 15 * time.Second
	// maxRecentRequests bounds the requests with which the repositories of one answer are read. Harbor counts a pull as a
	// change, so in a busy one most of them have no new tag.
	maxRecentRequests = 15
)

// recentTracker knows which of the repositories that changed last must be read.
type recentTracker struct {
	listed map[string]registry.RecentRepository // the last answer, by their names in the registry
	due    map[string]dueRepository
}

type dueRepository struct {
	since          time.Time
	mayBeOnlyPulls bool // pulls may explain all of its changes
}

// update compares an answer with the last one. Of the first one, all repositories are due.
func (r *recentTracker) update(list []registry.RecentRepository) {
	listed := make(map[string]registry.RecentRepository, len(list))
	for _, now := range list {
		listed[now.Name] = now
		if was, known := r.listed[now.Name]; was != now {
			due, waits := r.due[now.Name]
			if !waits {
				due = dueRepository{since: time.Now(), mayBeOnlyPulls: true}
			}
			due.mayBeOnlyPulls = due.mayBeOnlyPulls && known && was.Pulls != now.Pulls
			r.due[now.Name] = due
		}
	}
	r.listed = listed
	maps.DeleteFunc(r.due, func(name string, _ dueRepository) bool { return listed[name].Name == "" })
}

// dueInOrder returns the due repositories. Those that were pulled come last, and else those first that waited longest.
func (r *recentTracker) dueInOrder() []string {
	rank := map[bool]int{true: 1}
	return slices.SortedFunc(maps.Keys(r.due), func(x, y string) int {
		a := r.due[x]
		b := r.due[y]
		return cmp.Or(rank[a.mayBeOnlyPulls]-rank[b.mayBeOnlyPulls], a.since.Compare(b.since), cmp.Compare(x, y))
	})
}

// WatchRecent queues the tags that were added or moved in headquarters' Harbor since the last sweep, until ctx ends.
func (s *Sweeper) WatchRecent(ctx context.Context) {
	if !s.Config.Headquarters() || s.Config.Registry.Type != registry.TypeHarbor {
		return
	}
	tracker := recentTracker{due: map[string]dueRepository{}}
	for pause := recentPollInterval; wait.Sleep(ctx, pause); {
		pause = recentPollInterval
		if !s.harborListsChanges.Load() || s.Comparing() || s.Checks.State().Err != nil {
			continue
		}
		list, err := s.Registry.RecentRepositories(ctx)
		if err != nil {
			s.Logger.Debug("Harbor did not list which repositories changed", "error", err)
			continue
		}
		tracker.update(list)
		requests := 0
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
		pause = max(pause, recentPollInterval*time.Duration(requests)/maxRecentRequests)
	}
}

// queueChanged queues the tags of a repository that differ from what this site has stored. It returns about how many
// requests that took.
func (s *Sweeper) queueChanged(ctx context.Context, name string) (requests int, err error) {
	repo, known := s.Names.CatalogName(name)
	if !known || desired.OwnRepository(repo) || s.Registry.InProxyCache(repo) || !s.Baseline.HasBaseline(repo) {
		return 0, nil
	}
	tags, err := s.Registry.TagDigests(ctx, repo)
	requests = 2 + len(tags)/100
	for tag, served := range tags {
		ref := catalog.Ref{Repository: repo, Tag: tag}
		if _, fallback := registry.IsFallbackTag(tag); fallback || !s.Desired.Publishes(ref) {
			continue
		}
		stored, err := s.Refs.Stored(ref)
		if err != nil {
			return requests, err
		}
		_, rec := s.Desired.Record(ref)
		differs := served != "" && served != stored.Base && served != catalog.TagDigest(rec)
		if isNew := stored.Base == "" && catalog.TagDigest(rec) == ""; !stored.Existing && (isNew || differs) {
			requests++
			s.Queue.AddUnlessWaiting(queue.KeyOf(ref))
		}
	}
	return requests, err
}
