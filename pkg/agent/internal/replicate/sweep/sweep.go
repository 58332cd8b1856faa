// Package sweep compares a whole registry with the catalog at an interval, and queues the refs that may differ.
// It changes no tag itself, but has the holds reconciled.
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

// minSweepPause is the least time between two sweeps.
const minSweepPause = 2 * time.Second

// Run compares the whole registry with the catalog: at the start, at an interval, and after the
// registry was unavailable. Notifications make fanout fast; the sweep finds what they missed. What one sweep
// could not read is soon tried again alone.
func (s *Sweeper) Run(ctx context.Context) {
	defer s.baselineLists.Wait()
	if !s.makeFirstBaseline(ctx) || !s.Node.WaitForCatalog(ctx) {
		return
	}
	s.Node.UnlessSuspended(ctx, s.sweepForever)
}

func (s *Sweeper) sweepForever(ctx context.Context) {
	s.loadProgress()
	urgent := true
	next := time.Now() // next is when the next whole sweep is due
	for failures := 0; ; {
		began := time.Now()
		var err error
		if began.Before(next) {
			err = s.retryUnread(ctx)
		}
		if !began.Before(next) || errors.Is(err, errListReadable) {
			if urgent {
				s.comparisonStep.Store(stepSweeping)
			}
			err = s.Sweep(ctx, urgent)
			wait := s.Config.Sweep.Interval
			wait = s.Env.Between(wait-wait/10, wait+wait/10)
			next = began.Add(max(wait, time.Since(began)+wait/2)) // a long sweep does not follow the last at once
			s.reportCost(err, time.Since(began))
		}
		if ctx.Err() != nil {
			return
		}
		s.Counts.Questions.Add(float64(s.requests))
		wait := time.Until(next)
		unread := UnreadOf(err)
		if err != nil {
			wait = max(min(wait, queue.Delay(s.Env, failures, queue.BackoffMax, 0)), registry.RetryAfter(err))
			if unread == nil {
				next = time.Now().Add(wait)
			}
		}
		s.advanceComparison() // before the report, so that a sweep that leaves nothing is over when it is reported
		until := time.Now().Add(wait)
		wasQuick := s.depth == depthQuick
		more := len(s.postponed) > 0 || wasQuick || s.losses > s.stored.Losses
		s.Checks.Update(func(r *local.RegistryState) {
			r.SweepErr = err
			r.NextSweep = s.Env.Now().Add(wait)
			if !r.Swept() && (err == nil || unread.allowsReadiness(failures)) {
				r.SweptSince = time.Now()
			}
		})
		if err != nil {
			failures++
			s.Report.Set()
			s.Logger.Warn("sweep failed", "error", s.Explainer.Summarize(err), "retry_in", wait)
			s.Logger.Debug("sweep failed: the error in full", "error", err)
		} else {
			failures = 0
		}
		if more {
			s.drain(ctx, until)
		}
		if wasQuick && err == nil { // the rest is asked for from now on
			next = time.Now()
			until = time.Now().Add(minSweepPause)
		}
		nudged, alive := s.Stale.Wait(ctx, minSweepPause, time.Until(until))
		if !alive {
			return
		}
		urgent = nudged || err != nil && unread == nil && urgent
		if nudged {
			next = time.Now()
		}
		s.advanceComparison()
	}
}

// reportCost reports what a sweep has cost, and how old the knowledge of the registry is.
func (s *Sweeper) reportCost(err error, took time.Duration) {
	s.Counts.Sweep.Observe(took.Seconds())
	if err != nil && UnreadOf(err) == nil {
		return
	}
	s.Checks.Update(func(r *local.RegistryState) {
		r.Sweep = local.SweepCost{Requests: s.requests, Took: took, Tags: s.share.Tags, Sweeps: int(s.share.Parts)}
		if !IsListingFailure(err) && !s.skipped && len(s.postponed) == 0 {
			r.Compared = s.share.Since
		}
	})
}

// The steps of the comparison after a start, an outage or a loss of the registry. Earlier results don't count then.
const (
	stepSweeping int32 = iota // the sweep has not ended
	stepQueued                // workers check the tags that it has queued
	stepCompared
)

// Comparing reports whether the registry may lack images that are not pending yet, since it was not compared with
// the catalog after the start, an outage or a loss.
func (s *Sweeper) Comparing() bool {
	step := &s.comparisonStep
	if step.Load() == stepQueued && !s.Queue.HasSwept() {
		step.CompareAndSwap(stepQueued, stepCompared)
	}
	return s.Registry != nil && step.Load() != stepCompared
}

// Sweeper compares the registry with the catalog and puts what may differ into the queue. Where nothing
// changed it sends few requests, spread over time: a list of tags for each repository, and one request for
// each tag of its share, which in a small registry is all of them: see share. Harbor shows in a few
// requests what changed: see changes. Referrers are asked for only if something suggests that they changed:
// see queueCauseOf. One sweep runs at a time.
type Sweeper struct {
	Deps
	// Spread is the time over which the requests of a sweep are spread.
	Spread time.Duration
	// listTimeout is how long a sweep waits for the next list of a baseline to end.
	listTimeout time.Duration
	// baselineLists are the lists of baselines that are in progress, also those of earlier sweeps.
	baselineLists sync.WaitGroup
	// comparisonStep is the step of the last urgent sweep.
	comparisonStep atomic.Int32
	// harborListsChanges: the last sweep found a Harbor whose list of repositories shows changes.
	harborListsChanges atomic.Bool
	// number of this sweep.
	number uint32
	// requests of the last sweep, and of the last whole one.
	requests, lastSweepRequests int
	// share is the part of the tags that this sweep asks for.
	share share
	// Changes is what Harbor shows of its repositories.
	Changes changeTracker
	// referrerFingerprints is what suggested the state of a ref's referrers when these were last asked for, if anything did.
	referrerFingerprints lru.Cache[catalog.Ref, string]
	// fallbackDigests has the digest that a fallback tag showed.
	fallbackDigests lru.Cache[catalog.Ref, string]
	// quietChecksums has the sums of the repositories in which the lists showed nothing to do: see listing.
	quietChecksums map[string]uint64
	// sweptRevision is the revision at which the last sweep began.
	sweptRevision uint64
	// losses is the number of losses of the registry before the last whole sweep.
	losses int
	stored progress
	// unread has the errors of what this sweep can't read, by repository; "" is the list of repositories.
	unread map[string]error
	// unreadBefore is unread of the sweep before.
	unreadBefore map[string]error
	// owedDepth are the repositories that an urgent sweep did not read, so that the next one must be as deep for them.
	owedDepth map[string]depth
	// postponed are the repositories that were not swept, since the queue was full. draining: it is their turn.
	postponed map[string]bool
	draining  bool

	// The rest is about the sweep in progress.

	pace *wait.Pace
	// isFirstSweep: this site, below headquarters, has no record of an earlier sweep.
	isFirstSweep bool
	// depth is regular, unless notifications may have been missed.
	depth depth
	// changedAfter is the revision after which records count as changed.
	changedAfter uint64
	// siblingBudget is what is left of maxSiblingTags.
	siblingBudget int
	// busy are the repositories with refs that wait for something.
	busy map[string]bool
	// current is the repository that is being swept.
	current listing
	// referrersAPIProbed: it is known whether the registry may have a referrers API, and hasReferrersAPI says so.
	referrersAPIProbed, hasReferrersAPI bool
	// missing are refs that the registry should show and does not list. They go into the queue together at
	// the end, so that many deletions are seen to be many.
	missing []*catalogv1.Record
	// skipped: below headquarters, something could not be read. It is not in unread.
	skipped bool
	// unavailableErr is the error of a registry that does not answer. It gets no more requests in this sweep.
	unavailableErr error
}

// maxRemembered bounds the refs and fallback tags in memory. The others cost more requests when it is their turn.
const maxRemembered = 30_000

// New returns a Sweeper that has not swept yet.
func New(deps Deps) *Sweeper {
	interval := deps.Config.Sweep.Interval
	referrers := lru.NewUnlocked[catalog.Ref, string](maxRemembered, nil)
	indexes := lru.NewUnlocked[catalog.Ref, string](maxRemembered, nil)
	return &Sweeper{
		Deps:                 deps,
		Spread:               interval / 2,
		listTimeout:          min(history.ListTimeout, interval),
		share:                newShare(deps.Env, interval/2),
		Changes:              newChangeTracker(interval),
		referrerFingerprints: referrers,
		fallbackDigests:      indexes,
		quietChecksums:       map[string]uint64{},
		unread:               map[string]error{},
		owedDepth:            map[string]depth{},
		postponed:            map[string]bool{},
	}
}

// Sweep puts every ref that the registry or the catalog has into the queue, unless nothing can have changed.
// What it can't read delays nothing else, and is returned as an unreadError. Another error means that the
// registry does not answer. At headquarters the baseline comes first, so that old tags are not taken for
// pushes.
func (s *Sweeper) Sweep(ctx context.Context, urgent bool) error {
	_, err := s.Store.Value(history.BaselineKey)
	neverSwept := errors.Is(err, store.ErrNotFound)
	if err != nil && !neverSwept {
		return err
	}
	s.isFirstSweep = neverSwept && !s.Config.Headquarters()
	s.Begin(urgent)
	if _, err := s.CheckMarker(ctx); err != nil {
		s.noteFailure(ctx, registry.MarkerRepository, fmt.Errorf("checking the marker: %w", err))
	}
	losses, head := s.Baseline.LastLoss().Losses, s.Desired.Catalog().Position().GetRevision()
	s.chooseDepth(neverSwept)
	s.readRepositoryStates(ctx)
	if err := s.sweepRepositories(ctx, s.discoverRepositories(ctx)); err != nil {
		return err
	}
	s.queueMissing()
	s.requests = s.pace.Asked
	s.lastSweepRequests = s.pace.Asked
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
	s.end(head, losses)
	if neverSwept {
		if err := s.Store.PutValue(history.BaselineKey, []byte(s.Env.Now().UTC().Format(time.RFC3339))); err != nil {
			return err
		}
	}
	return s.unreadErr()
}

// sweepRepositories sweeps the given repositories and those of all records. Those that the last sweep could
// not read come last, since each may take long again.
func (s *Sweeper) sweepRepositories(ctx context.Context, repos []string) error {
	repos = slices.AppendSeq(repos, s.Desired.Catalog().Repositories("**"))
	swept := map[string]bool{}
	for _, repo := range repos {
		if swept[repo] || desired.OwnRepository(repo) {
			continue
		}
		swept[repo] = true
		if s.unreadBefore[repo] != nil {
			continue
		}
		s.sweepRepository(ctx, repo)
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	maps.DeleteFunc(s.quietChecksums, func(repo string, _ uint64) bool { return !swept[repo] })
	deadline := time.Now().Add(maxRetryTime)
	for repo, lastErr := range s.unreadBefore {
		if !swept[repo] {
			continue
		}
		if time.Now().Before(deadline) {
			s.retryRepository(ctx, repo)
		} else {
			s.unread[repo] = lastErr
			s.sweepRepository(ctx, repo) // its records go into the queue all the same
		}
		if ctx.Err() != nil {
			return ctx.Err()
		}
	}
	return nil
}

// Begin prepares the state of a new sweep.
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
	expected := max(s.lastSweepRequests, min(s.Desired.Catalog().Len(), s.share.limit)+len(s.quietChecksums))
	s.pace = wait.NewPace(expected, s.Spread, s.Stale)
	s.pace.Rushed = urgent
}

// end ends a sweep that the registry answered, and that began at a revision and after some losses of the registry.
func (s *Sweeper) end(revision uint64, losses int) {
	s.sweptRevision = revision
	if s.depth == depthWhole && s.Config.Mode != config.ModeShadow {
		s.losses = losses
		s.Refs.OldChanged.Set() // a crash may have left an old count
	}
	if s.depth != depthQuick {
		s.share.end()
	}
	s.saveProgress()
}

// queueMissing queues the missing refs, oldest first.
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
