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

// depth determines which tags a sweep requests from the registry.
//
// A sweep first reads the list of each repository's tags, which is cheap, but does not always show that a tag
// has moved. Only a request for the single tag shows that for certain. Every sweep requests the tags for which
// the list differs from the catalog. The depth decides which further tags are "due", that is, requested
// anyway. DESIGN.md has the reasons.
//
// A quick or a whole sweep is also called urgent. The constants are in ascending order, so max gives the deeper one.
type depth int

const (
	// depthRegular requests a share of the tags, so that each tag has its turn within several sweeps. It
	// spreads the requests over time.
	depthRegular depth = iota
	// depthQuick requests, without delay, the tags that are likely to have changed. It follows a start or an
	// outage.
	depthQuick
	// depthWhole requests all tags without delay. It is used in place of depthQuick if there are few tags, or
	// if the agent's store may be wrong about the registry, for example after a wipe.
	depthWhole
)

const (
	// maxMovable is how many tags of each repository a quick sweep requests because they are likely to move.
	// See noteMovable.
	maxMovable = 8
	// maxSiblingTags is how many tags a quick sweep requests in total because their repositories have new
	// tags.
	maxSiblingTags = 5000
	// fewDifferences is the limit for listing.differences while the queue is full. A repository with more
	// differences is postponed.
	fewDifferences = 10
)

// chooseDepth decides whether an urgent sweep is quick or whole, and prepares the state that depends on the
// depth. An urgent sweep arrives here with depthWhole.
//
// Call it after the marker has been checked. The marker is a small image in the registry that reveals a wipe or a
// restore, and such a loss keeps the sweep whole.
func (s *Sweeper) chooseDepth(neverSwept bool) {
	snap := s.Desired.Catalog()

	// The store can be trusted if the marker shows no loss (a wipe or a restore of the registry) since all
	// tags were last compared.
	isStoreTrusted := !neverSwept && s.Baseline.HasMarker() && s.Baseline.LastLoss().Losses == s.stored.Losses
	tagCount := max(snap.Len(), s.share.Tags)
	if s.depth == depthWhole && isStoreTrusted && tagCount > s.Desired.BatchSize {
		s.depth = depthQuick
	}

	// A tag is due if its record is newer than the revision s.changedAfter. BeforeRecent lies a fixed number
	// of revisions in the past, and the records after it are "recent". So these records are due:
	//
	//   - in a quick sweep, all recent records;
	//   - in a regular sweep, the recent records that are new since the last sweep.
	//
	// s.share selects the further tags whose turn it is. In a whole sweep, all tags are due in any case.
	switch s.depth {
	case depthQuick:
		s.changedAfter = s.Desired.BeforeRecent(snap)
	case depthRegular:
		s.changedAfter = max(s.sweptRevision, s.Desired.BeforeRecent(snap))
		s.share.begin(false /* includesAll */)
	case depthWhole:
		s.changedAfter = s.sweptRevision
		s.share.begin(true /* includesAll */)
	}

	s.share.Tags = 0 // compareNames counts the tags again
	s.siblingBudget = env.Bound(s.Env, maxSiblingTags)
	s.busyRepos = s.findBusyRepos(snap)
}

// findBusyRepos returns the repositories that have a pending ref or an open deletion from this site. An open
// deletion is a tag that has disappeared from a registry of headquarters but is still in the catalog.
func (s *Sweeper) findBusyRepos(snap *catalog.Snapshot) map[string]bool {
	busy := map[string]bool{}
	pending, _ := s.Refs.AllPending()
	for _, p := range pending {
		busy[p.GetRepository()] = true
	}
	for d := range snap.AllDeletions() {
		// A deletion with Expires is not propagated, so it needs no further work.
		if d.GetSite() == s.Config.Site && !d.GetExpires() {
			busy[d.GetRepository()] = true
		}
	}
	return busy
}

// listing is the result of comparing one repository's list of tags with the catalog, and the state of its
// sweep.
type listing struct {
	// tags contains the listed tags with their digests. A digest is empty if the list does not show it. The map
	// is nil if the tags could not be listed.
	tags map[string]string
	// hasRecord is the set of listed tags that have a record.
	hasRecord map[string]bool

	// size is the number of tag names that the registry or the catalog has.
	size int
	// differences is the number of tag names that only one of the two has.
	differences int
	// checksum covers the listed tags and the revisions of the records.
	checksum uint64

	// isQuiet means that only the due tags need to be examined. A regular sweep sets it if an earlier sweep
	// had the same checksum and found nothing to do. It is never set for a busy repository, or when the daily
	// reread is due.
	isQuiet bool
	// foundWork is set if the lists show something to do.
	foundWork bool
	// hasNewTags is set if a quick sweep has found new tags. All tags of the repository are then requested.
	hasNewTags bool
	// hasPullRules is set if the project has rules that refuse pulls. Its tags are then checked in full.
	hasPullRules bool
	// movable contains the newest records whose tags are likely to move. See noteMovable.
	movable []*catalogv1.Record
}

// checksumSeed is the seed for listing.checksum. The checksums are kept only in memory.
var checksumSeed = maphash.MakeSeed()

// compareNames compares the names in a repository's list of tags with the catalog. It is cheap, because it
// decodes no record and reads no stored state. It also adds the repository's cost to s.share.Tags.
func (s *Sweeper) compareNames(repo string, tags map[string]string) listing {
	type entry struct {
		tag, served string
		revision    uint64
	}

	// The checksum is a sum of hashes, so it does not depend on the order.
	result := listing{tags: tags, hasRecord: make(map[string]bool, len(tags))}
	withDigest := 0
	for tag, digest := range tags {
		result.checksum += maphash.Comparable(checksumSeed, entry{tag: tag, served: digest})
		if digest != "" {
			withDigest++
		}
	}

	onlyInCatalog := 0
	for ref, revision := range s.Desired.Catalog().Refs(repo) {
		result.checksum += maphash.Comparable(checksumSeed, entry{tag: ref.Tag, revision: revision})
		if _, listed := tags[ref.Tag]; listed {
			result.hasRecord[ref.Tag] = true
		} else {
			onlyInCatalog++
		}
	}
	result.size = len(tags) + onlyInCatalog
	result.differences = result.size - len(result.hasRecord)

	s.share.Tags += requestsPerRound(len(tags)-withDigest, withDigest)
	wasListed := tags != nil
	result.isQuiet = wasListed && s.isStillQuiet(repo, result.checksum)
	return result
}

// requestsPerRound estimates the requests for the tags of a repository in a round, which is the series of sweeps
// that gives each tag its turn. A tag whose digest the list does not show costs one request. A tag with a listed
// digest costs only the check of its referrers, once in ReferrersEvery rounds.
func requestsPerRound(tagsWithoutDigest, tagsWithDigest int) int {
	return tagsWithoutDigest + tagsWithDigest*requestsWithReferrers/ReferrersEvery
}

// isStillQuiet returns the value of listing.isQuiet for a repository whose lists have the given checksum.
func (s *Sweeper) isStillQuiet(repo string, checksum uint64) bool {
	quietChecksum, wasQuiet := s.quietChecksums[repo]
	if s.depth != depthRegular || !wasQuiet || quietChecksum != checksum {
		return false
	}
	return !s.busyRepos[repo] && !s.Changes.isRereadDue(repo, s.number)
}

// noRecord stands for the revision of a tag that has no record.
const noRecord = 0

// isDue reports whether this sweep requests a tag of the current repository even if the lists show no
// difference. revision is the revision of the tag's record, or noRecord.
func (s *Sweeper) isDue(ref catalog.Ref, revision uint64) bool {
	if revision > s.changedAfter || s.current.hasNewTags {
		return true
	}

	switch s.depth {
	case depthWhole:
		return true
	case depthQuick:
		return revision == noRecord && isFloating(ref.Tag)
	default:
		return s.share.includes(ref, s.current.size)
	}
}

// noteMissedPush records that a tag was pushed to the current repository without a notification. The same
// build may have moved other tags. So a quick sweep requests all tags of the repository, if they fit into
// s.siblingBudget.
func (s *Sweeper) noteMissedPush() {
	s.current.foundWork = true
	if s.depth == depthQuick && !s.current.hasNewTags && s.current.size <= s.siblingBudget {
		s.current.hasNewTags = true
		s.siblingBudget -= s.current.size
	}
}

// isFloating reports whether a tag has no digit in its name, like "latest" or "stable". Such tags are meant to
// move.
func isFloating(tag string) bool { return !strings.ContainsAny(tag, "0123456789") }

// noteMovable adds a record to l.movable if its tag has moved before or is floating. Only the newest
// maxMovable records are kept.
func (l *listing) noteMovable(rec *catalogv1.Record) {
	if len(rec.GetHistory()) == 0 && !isFloating(rec.GetTag()) {
		return
	}

	l.movable = append(l.movable, rec)
	slices.SortFunc(l.movable, func(a, b *catalogv1.Record) int {
		return cmp.Compare(b.GetRevision(), a.GetRevision())
	})
	l.movable = l.movable[:min(len(l.movable), maxMovable)]
}

// isQueueFull reports whether a repository with much work must be postponed until the queue has drained. It is
// false during drain, which does its own check.
func (s *Sweeper) isQueueFull() bool {
	if s.draining {
		return false
	}
	return len(s.missing) >= s.Queue.Backlog || s.Queue.Full()
}

// postpone leaves a repository to drain or to the next sweep. If this sweep is urgent, the repository is later
// swept with the same depth.
func (s *Sweeper) postpone(repo string) {
	s.postponed[repo] = true
	if s.depth != depthRegular {
		s.owedDepth[repo] = s.depth
	}
}

// drain runs between two sweeps. It sweeps the postponed repositories whenever the queue has room, and waits
// until the workers have checked all refs that an urgent sweep has queued. It ends early at the deadline, if
// the registry stops answering, or if the next sweep must begin.
func (s *Sweeper) drain(ctx context.Context, deadline time.Time) {
	// The postponed repositories must not change the count of tags that the sweep has found.
	tagCount := s.share.Tags
	s.draining = true
	s.pace.Unpaced = true
	s.depth = depthRegular
	defer func() {
		s.draining = false
		s.share.Tags = tagCount
	}()

	for {
		for repo := range s.postponed {
			if s.Refs.IsDeferred(repo) {
				continue // Some of its records are not queued yet, because the queue was full.
			}
			if s.mustEndDrain(ctx, deadline) || !s.Queue.Admits() {
				break
			}
			s.sweepRepository(ctx, repo)
			s.queueMissing()
		}
		s.advanceComparison()

		isFinished := len(s.postponed) == 0 && !s.Comparing()
		if isFinished || s.mustEndDrain(ctx, deadline) {
			return
		}
		if !wait.Sleep(ctx, time.Second) {
			return
		}
	}
}

// mustEndDrain reports whether drain must end although it has work left.
func (s *Sweeper) mustEndDrain(ctx context.Context, deadline time.Time) bool {
	if ctx.Err() != nil || s.unavailableErr != nil {
		return true
	}
	// Stale is a channel. Its length shows a request for a sweep without consuming it.
	isSweepRequested := len(s.Stale) > 0
	return isSweepRequested || !time.Now().Before(deadline)
}

// advanceComparison notes the progress of an urgent sweep's comparison of the registry with the catalog:
//
//   - When the sweep has queued all its refs, the step changes from stepSweeping to stepQueued.
//   - When the workers have checked these refs, the registry's last loss (a wipe or a restore) is stored as handled.
//
// It does nothing while a repository that the urgent sweep has postponed is still waiting.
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

// progress is the state of the sweeps that is kept over a restart. It is stored as JSON.
type progress struct {
	// Losses is the number of the last loss of the registry, such as a wipe or a restore, after which all tags
	// were compared. It is mustCompareAll if they must be compared again in any case.
	Losses int
	// Round is the position within the round, which is the series of regular sweeps that requests every tag
	// once.
	Round round
}

// mustCompareAll is a value of progress.Losses that matches no number of losses, so that the next urgent sweep is whole.
const mustCompareAll = -1

// loadProgress reads the progress from the store.
func (s *Sweeper) loadProgress() {
	if err := s.Store.ReadValue(history.SweepKey, &s.stored); err != nil {
		s.Logger.Warn("reading the progress of the sweeps failed; they start from the beginning", "error", err)
		s.stored = progress{}
	}
	s.share.round = s.stored.Round

	if s.Config.Mode == config.ModeShadow {
		// In shadow mode, others change the registry and the marker is not updated. So the store can't be
		// trusted.
		s.stored.Losses = mustCompareAll
		s.saveProgress()
	}
	s.losses = s.stored.Losses
}

// saveProgress writes the progress to the store.
func (s *Sweeper) saveProgress() {
	s.stored.Round = s.share.round
	if err := s.Store.WriteValue(history.SweepKey, s.stored); err != nil {
		s.Logger.Warn("storing the progress of the sweeps failed; a restart repeats some of their work", "error", err)
	}
}
