package sweep

import (
	"cmp"
	"context"
	"hash/maphash"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/env"
	"github.com/fanout-io/fanout/internal/wait"
	"github.com/fanout-io/fanout/pkg/agent/internal/replicate/history"
	"github.com/fanout-io/fanout/pkg/catalog"
	"github.com/fanout-io/fanout/pkg/config"
)

// depth says for which tags a sweep asks, besides those in which the lists show a difference. DESIGN.md has the reasons.
type depth int

const (
	// depthRegular asks for a share of the tags, slowly.
	depthRegular depth = iota
	// depthQuick asks at once for those that are likely to have changed. It follows a start or an outage.
	depthQuick
	// depthWhole asks at once for all. It takes the place of quick if there are few, or if the store can't be trusted.
	depthWhole
)

const (
	// maxMovable is for how many tags of a repository a quick sweep asks because they are known to move.
	maxMovable = 8
	// maxSiblingTags is for how many tags a quick sweep asks because their repositories have new tags.
	maxSiblingTags = 5000
	// fewDifferences is how many names may differ in a repository that is swept although the queue is full.
	fewDifferences = 10
)

// chooseDepth sets the depth of a sweep that has just checked the marker.
func (s *Sweeper) chooseDepth(neverSwept bool) {
	snap := s.Desired.Catalog()
	isStoreTrusted := !neverSwept && s.Baseline.HasMarker() && s.Baseline.LastLoss().Losses == s.stored.Losses
	if s.depth == depthWhole && isStoreTrusted && max(snap.Len(), s.share.Tags) > s.Desired.Few {
		s.depth = depthQuick
	}
	switch s.depth {
	case depthQuick:
		s.changedAfter = s.Desired.BeforeRecent(snap)
	case depthRegular:
		s.changedAfter = max(s.sweptRevision, s.Desired.BeforeRecent(snap))
		s.share.begin(false)
	case depthWhole:
		s.changedAfter = s.sweptRevision
		s.share.begin(true)
	}
	s.share.Tags = 0
	s.siblingBudget = env.Bound(s.Env, maxSiblingTags)
	s.busy = map[string]bool{}
	pending, _ := s.Refs.AllPending()
	for _, p := range pending {
		s.busy[p.GetRepository()] = true
	}
	for d := range snap.AllDeletions() {
		if d.GetSite() == s.Config.Site && !d.GetExpires() {
			s.busy[d.GetRepository()] = true
		}
	}
}

// listing is the repository that is being swept.
type listing struct {
	tags         map[string]string // with the digests that they show, if that is known; nil: they could not be listed
	hasRecord    map[string]bool   // the tags that have records
	size         int               // names that the registry or the catalog has
	differences  int               // names that only the registry or only the catalog has
	checksum     uint64            // of the tags and of the revisions of the records
	isQuiet      bool              // the sum is that of an earlier sweep, which found nothing to do
	foundWork    bool              // the lists show something to do
	hasNewTags   bool              // it has new tags, so all of its tags are asked for
	hasPullRules bool              // its project has rules that refuse pulls, so all of its tags are asked for
	movable      []*catalogv1.Record
}

var checksumSeed = maphash.MakeSeed()

// compareNames compares the names in a list of tags with the catalog. It decodes no record, and reads no stored state.
func (s *Sweeper) compareNames(repo string, tags map[string]string) listing {
	type entry struct {
		tag, served string
		revision    uint64
	}
	l := listing{tags: tags, hasRecord: make(map[string]bool, len(tags))}
	served := 0
	for tag, digest := range tags {
		l.checksum += maphash.Comparable(checksumSeed, entry{tag: tag, served: digest})
		if digest != "" {
			served++
		}
	}
	for ref, revision := range s.Desired.Catalog().Refs(repo) {
		l.checksum += maphash.Comparable(checksumSeed, entry{tag: ref.Tag, revision: revision})
		if _, listed := tags[ref.Tag]; listed {
			l.hasRecord[ref.Tag] = true
		} else {
			l.differences++
		}
	}
	l.size = len(tags) + l.differences
	l.differences = l.size - len(l.hasRecord)
	s.share.Tags += len(tags) - served + served*requestsWithReferrers/ReferrersEvery // a listed digest leaves only the referrers
	was, known := s.quietChecksums[repo]
	l.isQuiet = known && was == l.checksum && tags != nil && s.depth == depthRegular && !s.busy[repo] &&
		!s.Changes.isRereadDue(repo, s.number)
	return l
}

// isDue reports whether the registry is asked for a tag although the lists show no difference. revision is 0 for a tag
// without a record.
func (s *Sweeper) isDue(ref catalog.Ref, revision uint64) bool {
	switch {
	case s.depth == depthWhole, revision > s.changedAfter, s.current.hasNewTags:
		return true
	case s.depth == depthQuick:
		return revision == 0 && isFloating(ref.Tag)
	}
	return s.share.includes(ref, s.current.size)
}

// notePush notes that the repository has a new tag without a notification. The same build may have moved others.
func (s *Sweeper) notePush() {
	s.current.foundWork = true
	if s.depth == depthQuick && !s.current.hasNewTags && s.current.size <= s.siblingBudget {
		s.current.hasNewTags = true
		s.siblingBudget -= s.current.size
	}
}

// isFloating reports whether a tag has a name like "latest" or "stable".
func isFloating(tag string) bool { return !strings.ContainsAny(tag, "0123456789") }

// noteMovable keeps the newest records of the repository whose tags have moved before, or are meant to.
func (l *listing) noteMovable(rec *catalogv1.Record) {
	if len(rec.GetHistory()) > 0 || isFloating(rec.GetTag()) {
		l.movable = append(l.movable, rec)
		slices.SortFunc(l.movable, func(a, b *catalogv1.Record) int { return cmp.Compare(b.GetRevision(), a.GetRevision()) })
		l.movable = l.movable[:min(len(l.movable), maxMovable)]
	}
}

// isQueueFull reports whether a repository with much to do must wait until the queue has drained.
func (s *Sweeper) isQueueFull() bool {
	return !s.draining && (len(s.missing) >= s.Queue.Backlog || s.Queue.Full())
}

// postpone leaves a repository to drain, or to the next sweep.
func (s *Sweeper) postpone(repo string) {
	s.postponed[repo] = true
	if s.depth != depthRegular {
		s.owedDepth[repo] = s.depth
	}
}

// drain sweeps the repositories that were left as the queue drains, and waits until the workers have compared what an
// urgent sweep has found. It ends early at a time, or if the next sweep must begin.
func (s *Sweeper) drain(ctx context.Context, deadline time.Time) {
	tags := s.share.Tags
	s.draining = true
	s.pace.Rushed = true
	s.depth = depthRegular
	defer func() {
		s.draining = false
		s.share.Tags = tags
	}()
	goesOn := func() bool {
		return ctx.Err() == nil && s.unavailableErr == nil && len(s.Stale) == 0 && time.Now().Before(deadline)
	}
	for {
		for repo := range s.postponed {
			if s.Refs.IsDeferred(repo) {
				continue
			}
			if !goesOn() || !s.Queue.Admits() {
				break
			}
			s.sweepRepository(ctx, repo)
			s.queueMissing()
		}
		s.advanceComparison()
		if len(s.postponed) == 0 && !s.Comparing() || !goesOn() || !wait.Sleep(ctx, time.Second) {
			return
		}
	}
}

// advanceComparison takes the steps of the comparison that follow an urgent sweep.
func (s *Sweeper) advanceComparison() {
	for repo := range s.postponed {
		if s.owedDepth[repo] != depthRegular {
			return
		}
	}
	s.comparisonStep.CompareAndSwap(stepSweeping, stepQueued)
	if s.losses > s.stored.Losses && !s.Comparing() {
		s.stored.Losses = s.losses
		s.saveProgress()
	}
}

// progress is what a restart must not forget.
type progress struct {
	// Losses is the number of the last loss of the registry after which all tags were compared; -1: none.
	Losses int
	Round  round
}

func (s *Sweeper) loadProgress() {
	if err := s.Store.ReadValue(history.SweepKey, &s.stored); err != nil {
		s.Logger.Warn("reading the progress of the sweeps failed; they start from the beginning", "error", err)
		s.stored = progress{}
	}
	s.share.round = s.stored.Round
	if s.Config.Mode == config.ModeShadow {
		s.stored.Losses = -1 // others change the registry, and the marker stays as it is
		s.saveProgress()
	}
	s.losses = s.stored.Losses
}

func (s *Sweeper) saveProgress() {
	s.stored.Round = s.share.round
	if err := s.Store.WriteValue(history.SweepKey, s.stored); err != nil {
		s.Logger.Warn("storing the progress of the sweeps failed; a restart repeats some of their work", "error", err)
	}
}
