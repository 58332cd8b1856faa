// Package sweep regularly compares all tags of a registry with the catalog, and queues the refs that may
// differ. One such comparison is a sweep. It finds the changes for which no notification came.
//
// A sweep reads the lists of tags, and has some tags requested one by one. Its depth decides which:
//
//   - A regular sweep runs at an interval. It requests a share of the tags, and spreads the requests over time.
//   - A quick sweep follows a start or an outage. It requests the tags that are likely to have changed.
//   - A whole sweep requests all tags. It replaces the quick sweep in a small registry, and after a loss, which is a
//     wipe or a restore of the registry.
//
// Quick and whole sweeps are called urgent. If the queue is full, a sweep postpones repositories, and drain sweeps
// them before the next sweep begins.
//
// A sweep changes no tag itself: the reconciler's workers process the queued refs. At its end, a sweep runs a
// pass of holds.Reconciler. DESIGN.md explains which tags a sweep checks, and when.
package sweep

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/lru"
	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
	"github.com/fanout-io/fanout/pkg/store"
)

// minSweepPause is the minimum time between two sweeps.
const minSweepPause = 2 * time.Second

// Run sweeps the registry until ctx ends: at the start, at an interval, and after the registry was
// unavailable. If a sweep can't read some repositories, only those are tried again soon.
func (s *Sweeper) Run(ctx context.Context) {
	defer s.baselineLists.Wait()
	if !s.makeFirstBaseline(ctx) || !s.Node.WaitForCatalog(ctx) {
		return
	}
	s.Node.UnlessSuspended(ctx, s.sweepForever)
}

// schedule is what sweepForever remembers from one attempt to the next. An attempt is a sweep, or a retry of the
// repositories that the last sweep could not read.
type schedule struct {
	nextSweep time.Time // when the next sweep is due
	urgent    bool      // whether that sweep is urgent
	failures  int       // how many attempts have failed in a row
}

// sweepForever runs sweeps and the retries between them, until ctx ends. The first sweep is urgent.
func (s *Sweeper) sweepForever(ctx context.Context) {
	s.loadProgress()
	plan := &schedule{nextSweep: time.Now(), urgent: true}

	for {
		err := s.sweepOrRetry(ctx, plan)
		if ctx.Err() != nil {
			return
		}
		// Questions counts the requests that sweeps send to the registry.
		s.Counts.Questions.Add(float64(s.requests))

		delay := s.planNextAttempt(plan, err)
		wakeAt := s.finishAttempt(ctx, plan, err, delay)

		// Another part of the agent can request a sweep by setting s.Stale.
		isRequested, alive := s.Stale.Wait(ctx, minSweepPause, time.Until(wakeAt))
		if !alive {
			return
		}
		if isRequested {
			plan.urgent = true
			plan.nextSweep = time.Now()
		}
		s.advanceComparison()
	}
}

// sweepOrRetry runs a sweep if one is due. Otherwise it retries only what the last sweep could not read. If that
// retry finds the list of repositories readable again, a sweep follows at once.
func (s *Sweeper) sweepOrRetry(ctx context.Context, plan *schedule) error {
	began := time.Now()
	if began.Before(plan.nextSweep) {
		if err := s.retryUnread(ctx); !errors.Is(err, errListReadable) {
			return err
		}
	}

	if plan.urgent {
		s.comparisonStep.Store(stepSweeping)
	}
	err := s.Sweep(ctx, plan.urgent)
	plan.nextSweep = s.nextSweepTime(began)
	s.reportCost(err, time.Since(began))
	return err
}

// planNextAttempt updates the plan after an attempt that has ended with err, and returns the time until the next
// attempt. After an error, that time is a backoff.
func (s *Sweeper) planNextAttempt(plan *schedule, err error) (delay time.Duration) {
	delay = time.Until(plan.nextSweep)
	if err != nil {
		backoff := queue.Delay(s.Env, plan.failures, queue.BackoffMax, 0 /* minDelay */)
		delay = max(min(delay, backoff), registry.RetryAfter(err))
	}

	if hasFailedEntirely(err) {
		// All of the sweep is repeated, and an urgent one stays urgent.
		plan.nextSweep = time.Now().Add(delay)
	} else {
		plan.urgent = false
	}
	return delay
}

// hasFailedEntirely reports whether an attempt has failed as a whole, and not only for some repositories or for
// their list.
func hasFailedEntirely(err error) bool {
	return err != nil && UnreadOf(err) == nil
}

// finishAttempt reports the result of an attempt, and uses the delay for the work that the attempt has left. It
// returns when the next attempt should begin.
func (s *Sweeper) finishAttempt(ctx context.Context, plan *schedule, err error, delay time.Duration) (wakeAt time.Time) {
	// Advance the comparison first, so that a sweep that leaves no work is reported with a complete comparison.
	s.advanceComparison()
	wakeAt = time.Now().Add(delay)
	s.reportResult(err, plan.failures, delay)
	if err != nil {
		plan.failures++
	} else {
		plan.failures = 0
	}

	// drain sweeps the postponed repositories, and waits until the workers have completed the comparison. Only
	// then is a loss of the registry's content stored as handled.
	wasQuick := s.depth == depthQuick
	hasUnhandledLoss := s.losses > s.stored.Losses
	if len(s.postponed) > 0 || wasQuick || hasUnhandledLoss {
		s.drain(ctx, wakeAt)
	}

	if wasQuick && err == nil {
		// A regular sweep follows at once, and begins to request the tags that the quick sweep has left out.
		plan.nextSweep = time.Now()
		return time.Now().Add(minSweepPause)
	}
	return wakeAt
}

// nextSweepTime returns when the next sweep is due, after a sweep that began at the given time has just ended. The
// interval varies by a tenth. Even after a long sweep, there is a pause of half an interval.
func (s *Sweeper) nextSweepTime(began time.Time) time.Time {
	jitter := s.Config.Sweep.Interval / 10
	interval := s.Env.Between(s.Config.Sweep.Interval-jitter, s.Config.Sweep.Interval+jitter)
	return began.Add(max(interval, time.Since(began)+interval/2))
}

// reportResult records the result of a sweep or a retry in the state of the registry, and logs its error.
// failures is the number of attempts that have failed before this one, and delay is the time until the next
// one.
func (s *Sweeper) reportResult(err error, failures int, delay time.Duration) {
	s.Checks.Update(func(r *local.RegistryState) {
		r.SweepErr = err
		r.NextSweep = s.Env.Now().Add(delay)
		countsAsSwept := err == nil || UnreadOf(err).allowsReadiness(failures)
		if countsAsSwept && !r.Swept() {
			r.SweptSince = time.Now()
		}
	})

	if err != nil {
		s.Report.Set()
		s.Logger.Warn("sweep failed", "error", s.Explainer.Summarize(err), "retry_in", delay)
		s.Logger.Debug("sweep failed: the error in full", "error", err)
	}
}

// reportCost records the duration of a sweep in the metrics. Unless the sweep has failed entirely, it also
// records its cost in the state of the registry. If the sweep has covered all repositories, that includes the
// time since which every tag has been compared.
func (s *Sweeper) reportCost(err error, took time.Duration) {
	s.Counts.Sweep.Observe(took.Seconds())
	if hasFailedEntirely(err) {
		return
	}

	s.Checks.Update(func(r *local.RegistryState) {
		r.Sweep = local.SweepCost{Requests: s.requests, Took: took, Tags: s.share.Tags, Sweeps: int(s.share.Parts)}
		coveredAll := !IsListingFailure(err) && !s.skipped && len(s.postponed) == 0
		if coveredAll {
			r.Compared = s.share.Since
		}
	})
}

// These are the steps of the comparison that follows a start, an outage, or a loss of the registry's content
// by a wipe or a restore. Until the comparison is complete, the results of earlier sweeps do not count.
const (
	stepSweeping int32 = iota // the urgent sweep has not ended
	stepQueued                // the workers are checking the refs that it has queued
	stepCompared              // the comparison is complete
)

// Comparing reports whether the comparison after a start, an outage or a loss is still in progress. Until it
// ends, the registry may lack images that are not marked as pending yet. It is safe for concurrent use.
//
// The last step happens here: the first call that finds the swept refs gone from the queue completes the comparison.
func (s *Sweeper) Comparing() bool {
	step := &s.comparisonStep
	if step.Load() == stepQueued && !s.Queue.HasSwept() {
		step.CompareAndSwap(stepQueued, stepCompared)
	}
	return s.Registry != nil && step.Load() != stepCompared
}

// Sweeper compares the registry with the catalog, and queues the refs that may differ. One sweep runs at a
// time.
//
// If nothing has changed, a sweep sends few requests, and spreads them over time:
//
//   - It lists the tags of each repository. Harbor shows in a few requests which repositories have changed, so
//     the others are skipped there: see changeTracker.
//   - It requests each tag of its share. In a small registry, the share is all tags: see share.
//   - It has referrers checked only if they may have changed: see chooseQueueCause.
type Sweeper struct {
	Deps

	// Spread is the time over which the requests of a sweep are spread.
	Spread time.Duration
	// listTimeout is how long a sweep waits for the next list of a baseline to finish.
	listTimeout time.Duration

	// baselineLists tracks the goroutines that list baselines, which are the tags from before the agent was
	// installed. It includes those that earlier sweeps have started.
	baselineLists sync.WaitGroup
	// comparisonStep is the step that the comparison of the last urgent sweep has reached.
	comparisonStep atomic.Int32
	// harborListsChanges is set if the last sweep has found a Harbor whose list of repositories reflects
	// changes.
	harborListsChanges atomic.Bool

	// number counts the sweeps since the start, including the current one.
	number uint32
	// requests is the number of requests of the last sweep or retry.
	requests int
	// lastSweepRequests is the number of requests of the last complete sweep.
	lastSweepRequests int
	// share selects the tags that a regular sweep requests.
	share share
	// Changes tracks which repositories of a Harbor have changed.
	Changes changeTracker

	// referrerFingerprints contains what the lists showed about the referrers of each ref when it was last
	// examined. See chooseQueueCause.
	referrerFingerprints lru.Cache[catalog.Ref, string]
	// fallbackDigests contains the digest that each fallback tag had when it was last read.
	fallbackDigests lru.Cache[catalog.Ref, string]
	// quietChecksums has an entry for each repository in which the last sweep found nothing to do. The value
	// is the checksum of its tags and records at that time.
	quietChecksums map[string]uint64
	// sweptRevision is the revision that the catalog had when the last sweep began.
	sweptRevision uint64
	// losses is the number of losses of the registry, such as wipes and restores, before the last whole sweep.
	losses int
	// stored is the progress that is kept over a restart.
	stored progress

	// unread contains the errors of the repositories that this sweep can't read. The key repositoryList stands
	// for the list of repositories.
	unread map[string]error
	// unreadBefore is the value that unread had in the previous sweep.
	unreadBefore map[string]error
	// owedDepth contains the repositories that an urgent sweep did not read, with the depth of that sweep.
	// Their next sweep must be at least as deep.
	owedDepth map[string]depth
	// postponed is the set of repositories that were not swept, usually because the queue was full.
	postponed map[string]bool
	// draining is set while drain is sweeping the postponed repositories.
	draining bool

	// The remaining fields describe the sweep in progress.

	// pace counts the requests, and spreads them over time.
	pace *wait.Pace
	// isFirstSweep is set if this site is below headquarters, and has never completed a sweep.
	isFirstSweep bool
	// depth is depthRegular, unless notifications may have been missed.
	depth depth
	// changedAfter is the revision after which records count as changed, so that their tags are requested.
	changedAfter uint64
	// siblingBudget is how many more tags a quick sweep may request only because their repositories have new
	// tags.
	siblingBudget int
	// busyRepos is the set of repositories that have pending refs, or tags that were deleted here and are
	// still in the catalog.
	busyRepos map[string]bool
	// current describes the repository that is being swept.
	current listing

	// hasReferrersAPI is set if the registry has, or may have, a referrers API. It is valid only if
	// referrersAPIProbed is set.
	referrersAPIProbed, hasReferrersAPI bool

	// missing contains the records whose tags should exist, but are not listed. They are queued together at
	// the end, so that a mass deletion can be recognized as such.
	missing []*catalogv1.Record
	// skipped is set if a site below headquarters could not read something. That does not fail its sweep.
	skipped bool
	// unavailableErr is set if the registry does not answer. It then gets no more requests in this sweep.
	unavailableErr error
}

// maxRemembered is the capacity of referrerFingerprints and fallbackDigests. An entry that was evicted costs
// additional requests when its turn comes.
const maxRemembered = 30_000

// New returns a Sweeper that has not swept yet.
func New(deps Deps) *Sweeper {
	interval := deps.Config.Sweep.Interval
	fingerprints := lru.NewUnlocked[catalog.Ref, string](maxRemembered, nil)
	fallbackDigests := lru.NewUnlocked[catalog.Ref, string](maxRemembered, nil)
	return &Sweeper{
		Deps:                 deps,
		Spread:               interval / 2,
		listTimeout:          min(history.ListTimeout, interval),
		share:                newShare(deps.Env, interval/2),
		Changes:              newChangeTracker(interval),
		referrerFingerprints: fingerprints,
		fallbackDigests:      fallbackDigests,
		quietChecksums:       map[string]uint64{},
		unread:               map[string]error{},
		owedDepth:            map[string]depth{},
		postponed:            map[string]bool{},
	}
}

// Sweep runs one sweep. It queues every ref of the registry or the catalog that may have changed. An urgent
// sweep is quick or whole (see depth), and does not spread its requests over time.
//
// A repository that can't be read does not delay the others, and is reported in an unreadError. Any other
// error means that the sweep has failed entirely, usually because the registry does not answer.
//
// At headquarters, it first lists the baselines, which are the tags from before the agent was installed, so
// that they are not mistaken for pushes.
func (s *Sweeper) Sweep(ctx context.Context, urgent bool) error {
	// BaselineKey is written at the end of the very first sweep.
	_, err := s.Store.Value(history.BaselineKey)
	neverSwept := errors.Is(err, store.ErrNotFound)
	if err != nil && !neverSwept {
		return err
	}

	s.isFirstSweep = neverSwept && !s.Config.Headquarters()
	s.Begin(urgent)
	// The marker is a small image in the registry that reveals a wipe or a restore.
	if _, err := s.CheckMarker(ctx); err != nil {
		s.noteFailure(ctx, registry.MarkerRepository, fmt.Errorf("checking the marker: %w", err))
	}

	// Read these before any tag is compared, so that a change during the sweep does not count as covered.
	losses := s.Baseline.LastLoss().Losses
	revision := s.Desired.Catalog().Position().GetRevision()
	s.chooseDepth(neverSwept)
	s.readRepositoryStates(ctx)

	repos := s.discoverRepositories(ctx)
	if err := s.sweepRepositories(ctx, repos); err != nil {
		return err
	}
	s.queueMissing()
	s.requests = s.pace.Requests
	s.lastSweepRequests = s.pace.Requests

	if err := s.Publisher.DropOrphanedDeletions(ctx); err != nil && ctx.Err() == nil {
		s.Logger.Warn("deletions of removed sites stay listed until the next sweep", "error", err)
	}
	if s.unavailableErr != nil {
		s.unread = map[string]error{}
		return s.unavailableErr
	}

	if err := s.Holds.Reconcile(ctx, urgent); err != nil {
		s.Logger.Warn("holds are released at the next sweep", "error", err)
	}

	s.end(revision, losses)
	if neverSwept {
		now := s.Env.Now().UTC().Format(time.RFC3339)
		if err := s.Store.PutValue(history.BaselineKey, []byte(now)); err != nil {
			return err
		}
	}
	return s.unreadErr()
}

// sweepRepositories sweeps the given repositories, and all repositories that have records. It returns an error
// only if ctx has ended.
func (s *Sweeper) sweepRepositories(ctx context.Context, repos []string) error {
	repos = slices.AppendSeq(repos, s.Desired.Catalog().Repositories("**"))
	inThisSweep := map[string]bool{}
	for _, repo := range repos {
		if inThisSweep[repo] || desired.IsOwnRepository(repo) {
			continue
		}
		inThisSweep[repo] = true

		// A repository that the last sweep could not read comes last, because it may take a long time again.
		if s.unreadBefore[repo] != nil {
			continue
		}
		s.sweepRepository(ctx, repo)
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	maps.DeleteFunc(s.quietChecksums, func(repo string, _ uint64) bool { return !inThisSweep[repo] })
	return s.sweepUnreadBefore(ctx, inThisSweep)
}

// sweepUnreadBefore sweeps the repositories of this sweep that the last sweep could not read. It returns an
// error only if ctx has ended.
func (s *Sweeper) sweepUnreadBefore(ctx context.Context, inThisSweep map[string]bool) error {
	deadline := time.Now().Add(maxRetryTime)
	for repo, lastErr := range s.unreadBefore {
		if !inThisSweep[repo] {
			continue
		}
		if time.Now().Before(deadline) {
			s.retryRepository(ctx, repo)
		} else {
			// There is no time to list the tags again. With the error in s.unread, sweepRepository skips the
			// list and only sweeps the records.
			s.unread[repo] = lastErr
			s.sweepRepository(ctx, repo)
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return nil
}

// Begin resets the state for a new sweep. An urgent sweep begins as a whole one, which chooseDepth may reduce
// to a quick one.
func (s *Sweeper) Begin(urgent bool) {
	s.depth = depthRegular
	s.referrersAPIProbed = false
	s.hasReferrersAPI = false
	s.unavailableErr = nil
	s.missing = nil
	if urgent {
		s.depth = depthWhole
	}

	s.unreadBefore = s.unread
	s.unread = map[string]error{}
	s.skipped = false
	s.number++

	// The pace needs an estimate of the requests: one for each tag of the share, and one list for each quiet
	// repository, but no fewer than the last sweep has sent.
	shareSize := min(s.Desired.Catalog().Len(), s.share.limit)
	expectedRequests := max(s.lastSweepRequests, shareSize+len(s.quietChecksums))
	s.pace = wait.NewPace(expectedRequests, s.Spread, s.Stale)
	s.pace.Unpaced = urgent
}

// end completes a sweep during which the registry has answered, and stores the progress. revision and losses
// are the catalog's revision and the number of the registry's losses when the sweep began.
func (s *Sweeper) end(revision uint64, losses int) {
	s.sweptRevision = revision
	if s.depth == depthWhole && s.Config.Mode != config.ModeShadow {
		s.losses = losses
		// Have the old tags counted again, because a crash may have left an outdated count.
		s.Refs.OldChanged.Set()
	}
	// A quick sweep has requested no share of the tags, so it does not use up a turn.
	if s.depth != depthQuick {
		s.share.end()
	}
	s.saveProgress()
}

// queueMissing queues the refs in s.missing, oldest first. It marks all of them as pending before it queues
// any, so that the workers put their tags in the right order.
func (s *Sweeper) queueMissing() {
	slices.SortFunc(s.missing, func(a, b *catalogv1.Record) int { return catalog.CompareAge(b, a) })
	for _, rec := range s.missing {
		s.Reconciler.NoteMissing(catalog.RefOf(rec))
	}
	for _, rec := range s.missing {
		s.Queue.AddFor(queue.KeyOf(catalog.RefOf(rec)), queue.SweptWhole)
	}
	s.missing = nil
}
