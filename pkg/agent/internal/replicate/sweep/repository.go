package sweep

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/registry"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/queue"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/local"
	"github.com/fanout-io/fanout/pkg/agent/internal/site/refs"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file sweeps one repository in three steps. listTags reads the registry's list of tags, sweepTags handles the
// tags that have no record in the catalog, and sweepRecords handles the records. A ref that may differ is only
// queued here. A worker then requests the tag from the registry, and corrects any difference.
//
// It uses these terms:
//
//   - The depth of a sweep is regular (at an interval), quick (after a start or an outage) or whole (all tags are
//     requested). The last two are urgent.
//   - A tag is due if this sweep checks it although the lists show no difference. See isDue.
//   - A repository is quiet if its tags and records are the same as in an earlier sweep that found nothing to do.
//   - A fallback tag is the tag under which a registry without a referrers API lists the referrers of an image, such
//     as its signatures. That image is their subject.
//   - A hold tag is a tag that the agent puts on an image, so that the registry does not collect the image.
//   - The stored state of a ref is what this site remembers about the tag, such as the digest that it has set (Base).
//
// A ref is queued with a cause. queue.Swept has a worker check the tag, and queue.SweptWhole its referrers, too.
// queue.SweptOld is for known tags that have no record.

// sweepRepository compares the tags of one repository with its records, and queues the refs that may differ.
// It postpones the repository in these cases:
//
//   - The registry is down.
//   - The repository is deferred: some of its records still wait for room in the queue.
//   - The queue is full, and the sweep is whole or has found many differences.
func (s *Sweeper) sweepRepository(ctx context.Context, repo string) {
	// If an urgent sweep has skipped this repository, the depth of that sweep is still owed to it. The greater
	// depth applies only until this function returns.
	sweepDepth := s.depth
	defer func() { s.depth = sweepDepth }()
	s.depth = max(s.depth, s.owedDepth[repo])
	delete(s.postponed, repo)

	if s.Refs.IsDeferred(repo) || s.unavailableErr != nil {
		s.postpone(repo)
		return
	}
	if s.depth == depthWhole && s.isQueueFull() {
		s.postpone(repo)
		return
	}
	if s.depth != depthWhole && s.Changes.isUnchanged(repo, s.number) {
		delete(s.owedDepth, repo)
		s.sweepUnchangedRepository(ctx, repo)
		return
	}

	tags, listErr := s.listTags(ctx, repo)
	if local.IsClosed(listErr) {
		// The registry can't have this repository: it is in a proxy cache, or another repository has its name.
		// Its refs are queued, so that the workers report that.
		for ref := range s.Desired.Catalog().Refs(repo) {
			s.Queue.AddUnlessWaiting(queue.KeyOf(ref))
		}
		s.noteReadAndPlanReferrers(repo)
		return
	}

	s.current = s.compareNames(repo, tags)
	if listErr != nil {
		// The records are swept even without the list of tags.
		recordsErr := s.sweepRecords(ctx, repo, nil /* fallbacks */)
		s.finishRepository(ctx, repo, cmp.Or(listErr, recordsErr))
		return
	}

	hasMuchWork := !s.current.isQuiet && s.current.differences > fewDifferences
	if hasMuchWork && s.isQueueFull() {
		s.postpone(repo)
		return
	}

	s.current.hasPullRules = s.needsPullRuleCheck(ctx, repo)
	fallbacks, tagsErr := s.sweepTags(ctx, repo, tags)
	recordsErr := s.sweepRecords(ctx, repo, fallbacks)
	s.finishRepository(ctx, repo, cmp.Or(tagsErr, recordsErr))
}

// finishRepository records for the next sweep how the sweep of a repository has ended. err is its first error.
func (s *Sweeper) finishRepository(ctx context.Context, repo string, err error) {
	delete(s.quietChecksums, repo)
	if err != nil {
		// The repository still needs an urgent sweep, so its next sweep gets the depth of this one.
		if s.depth != depthRegular {
			s.owedDepth[repo] = s.depth
		}
		s.noteFailure(ctx, repo, err)
		return
	}

	// If there was nothing to do, the repository is quiet for as long as its checksum stays the same.
	if !s.current.foundWork && s.depth != depthWhole {
		s.quietChecksums[repo] = s.current.checksum
	}
	delete(s.owedDepth, repo)
	s.noteReadAndPlanReferrers(repo)
}

// sweepRecords sweeps the records of the repository whose listing is in s.current. fallbacks is the result of
// sweepTags.
func (s *Sweeper) sweepRecords(ctx context.Context, repo string, fallbacks map[string]string) error {
	snap := s.Desired.Catalog()
	for ref, revision := range snap.Refs(repo) {
		due := s.isDue(ref, revision)
		_, listed := s.current.tags[ref.Tag]
		isDueAndListed := due && listed
		if s.current.isQuiet && !isDueAndListed {
			continue // In a quiet repository, only a request for an existing tag can show something new.
		}

		rec, _ := snap.Get(ref)
		if err := s.sweepRecord(ctx, rec, due, fallbacks); err != nil {
			return err
		}
	}

	// A quick sweep also checks the tags that are likely to have moved.
	for _, rec := range s.current.movable {
		s.pace.Requests++
		s.Queue.AddFor(queue.KeyOf(catalog.RefOf(rec)), queue.Swept)
	}
	return nil
}

// listTags returns all tags of a repository with their digests. A digest is empty if the list does not show
// it. A repository that does not exist has no tags.
func (s *Sweeper) listTags(ctx context.Context, repo string) (map[string]string, error) {
	if err := s.unread[repo]; err != nil {
		return nil, err // This sweep has already failed to read the repository.
	}
	if err := s.pace.Wait(ctx, 1); err != nil {
		return nil, err
	}

	tags, err := s.readTags(ctx, repo)
	if errors.Is(err, registry.ErrNotFound) {
		return map[string]string{}, nil // The repository has been deleted, or has no tag left.
	}
	return tags, err
}

// readTags requests the list of a repository's tags. A whole sweep and the first sweep read only the names, since
// they request each tag anyway. Other sweeps also read the digests, if the registry lists them.
func (s *Sweeper) readTags(ctx context.Context, repo string) (map[string]string, error) {
	if s.depth != depthWhole && !s.isFirstSweep {
		tags, err := s.Registry.TagDigests(ctx, repo)
		if s.Config.Registry.Type == registry.TypeHarbor {
			s.pace.Requests += 1 + len(tags)/harborPageSize
		}
		return tags, err
	}

	tags := map[string]string{}
	for tag, err := range s.Registry.Tags(ctx, repo) {
		if err != nil {
			return nil, err
		}
		tags[tag] = ""
	}
	return tags, nil
}

// sweepTags handles the listed tags of a repository that have no record: hold tags, fallback tags and, at
// headquarters, tags that may need to be published.
//
// It returns the digest of each fallback tag, by the digest of its subject. If a fallback tag can't be read,
// it continues with the other tags, and returns the first such error at the end.
func (s *Sweeper) sweepTags(
	ctx context.Context, repo string, tags map[string]string,
) (fallbacks map[string]string, firstErr error) {
	fallbacks = map[string]string{}
	for tag, served := range tags {
		ref := catalog.Ref{Repository: repo, Tag: tag}
		if s.isFirstSweep {
			// Note which blobs the registry has, so that deliveries can mount them instead of fetching them.
			s.Reconciler.Index(ctx, ref)
		}

		// Fallback tags are never skipped, because the result must have all of them.
		subject, isFallback := registry.IsFallbackTag(tag)
		if s.current.isQuiet && !isFallback && !s.isDue(ref, noRecord) {
			continue
		}

		if registry.IsHoldTag(tag) {
			readDigest := func() (string, error) { return s.readHoldTag(ctx, ref, served) }
			if err := s.Holds.ObserveHoldTag(ctx, ref, readDigest); err != nil {
				s.Logger.Debug("a hold can't be read", "ref", ref.String(), "error", err)
			}
			continue
		}

		if isFallback {
			digest, err := s.readFallbackTag(ctx, ref, served)
			if ctx.Err() != nil {
				return nil, err
			}
			if err != nil {
				firstErr = cmp.Or(firstErr, fmt.Errorf("reading %s: %w", ref, err))
				// This placeholder differs from the value of any other sweep, so the referrers count as
				// changed.
				digest = fmt.Sprint("not read in sweep ", s.number)
			}
			fallbacks[subject] = digest
			s.Registry.NoteSubject(repo, subject)
			continue
		}

		if s.current.hasRecord[tag] || !s.Config.Headquarters() {
			continue
		}
		if err := s.sweepTagWithoutRecord(ctx, ref, served); err != nil {
			return nil, err
		}
	}

	oldTagsErr := s.queueDeletedOldTags(repo, tags)
	return fallbacks, cmp.Or(firstErr, oldTagsErr)
}

// queueDeletedOldTags queues the old tags that are no longer listed, so that their stored states are removed. A
// tag is old if a registry of headquarters had it before the agent was installed. The search is left out in a
// quiet repository and in a quick sweep.
func (s *Sweeper) queueDeletedOldTags(repo string, tags map[string]string) error {
	if !s.Config.Headquarters() || s.current.isQuiet || s.depth == depthQuick {
		return nil
	}

	return s.Refs.EachOf(repo, func(tag string, st refs.Stored) bool {
		if _, listed := tags[tag]; st.IsOld() && !listed {
			s.Queue.AddFor(queue.Key{Repository: repo, Tag: tag}, queue.Swept)
		}
		return true
	})
}

// readFallbackTag returns the digest of a fallback tag. served is its digest in the list of tags, or empty. If
// the list has no digest and the tag is not due, it returns the digest that an earlier sweep has read, or a
// placeholder.
func (s *Sweeper) readFallbackTag(ctx context.Context, ref catalog.Ref, served string) (digest string, err error) {
	lastDigest, _ := s.fallbackDigests.Peek(ref)
	if served != "" {
		return served, nil
	}
	if !s.isDue(ref, noRecord) {
		return cmp.Or(lastDigest, "not read"), nil
	}

	if err := s.pace.Wait(ctx, 1); err != nil {
		return "", err
	}
	digest, err = s.Registry.Observe(ctx, ref)
	if err != nil {
		return "", err
	}
	s.fallbackDigests.Add(ref, digest)
	return digest, nil
}

// sweepTagWithoutRecord decides whether to queue a tag of headquarters that has no record. served is the tag's
// digest in the list, or empty. There are three kinds of such tags:
//
//   - A new push has no stored state yet. It is always queued, ahead of the other two kinds.
//   - An unpublished push has a stored state. It is queued unless it is up to date.
//   - Any other tag, such as one from before the agent was installed, is examined only if it is due or its digest
//     is listed. It is queued unless it is up to date.
func (s *Sweeper) sweepTagWithoutRecord(ctx context.Context, ref catalog.Ref, served string) error {
	stored, err := s.Refs.Stored(ref)
	if err != nil {
		return err
	}

	// Without the baseline, which lists the tags from before the agent was installed, an unknown tag may be old.
	isNewPush := !stored.Known && s.Baseline.HasBaseline(ref.Repository) && s.Desired.Publishes(ref)
	if isNewPush {
		s.noteMissedPush()
		if err := s.pace.Wait(ctx, 1); err != nil {
			return err
		}
		s.Queue.AddUnlessWaiting(queue.KeyOf(ref))
		return nil
	}

	isUnpublishedPush := stored.Known && !stored.IsOld() && s.Desired.Publishes(ref)
	needsExamining := isUnpublishedPush || served != "" || s.isDue(ref, noRecord)
	if !needsExamining {
		return nil
	}
	if isUpToDate, err := s.Reconciler.IsUpToDate(ref, served); isUpToDate || err != nil {
		return err
	}

	if isUnpublishedPush {
		s.noteMissedPush()
	}
	if err := s.pace.Wait(ctx, 1); err != nil {
		return err
	}
	s.Queue.AddFor(queue.KeyOf(ref), queue.SweptOld)
	return nil
}

// sweepRecord queues the ref of a record, unless the lists show that there is nothing to do. due is the result
// of isDue for the ref, and fallbacks is the result of sweepTags.
func (s *Sweeper) sweepRecord(ctx context.Context, rec *catalogv1.Record, due bool, fallbacks map[string]string) error {
	ref := catalog.RefOf(rec)
	tags := s.current.tags
	lostHolds, err := s.Holds.RestoreLostHolds(ctx, rec, tags)
	if err != nil || lostHolds {
		s.current.foundWork = true
		s.Queue.Add(queue.KeyOf(ref))
		return err
	}

	// From here on, rec describes the tag as this site's group should have it.
	rec = s.Desired.Project(rec)
	served, listed := tags[ref.Tag]
	hasList := tags != nil
	if hasList && !listed {
		return s.sweepMissing(ref, rec, due)
	}

	switch {
	case listed && s.hasRefusedImage(ref, served):
		return nil // A worker already polls the ref.
	case listed && s.mayDiffer(rec, served):
		s.current.foundWork = true
		return s.queueUnlessUpToDate(ctx, ref, rec, fallbacks)
	case due:
		return s.queueUnlessUpToDate(ctx, ref, rec, fallbacks)
	case listed && served == "" && s.depth == depthQuick:
		// A list without digests does not show whether the tag has moved. sweepRecords queues the likeliest.
		s.current.noteMovable(rec)
	}
	return nil
}

// hasRefusedImage reports whether a rule of the registry has refused to serve the image of a tag, and the list
// shows no other image. served is the tag's digest in the list, or empty.
func (s *Sweeper) hasRefusedImage(ref catalog.Ref, served string) bool {
	refused := s.Refs.Unserved(ref)
	if refused == "" {
		return false
	}
	return served == "" || served == refused
}

// queueUnlessUpToDate queues a ref that is due or may differ from rec. fallbacks is the result of sweepTags.
func (s *Sweeper) queueUnlessUpToDate(
	ctx context.Context, ref catalog.Ref, rec *catalogv1.Record, fallbacks map[string]string,
) error {
	tags := s.current.tags
	served := tags[ref.Tag]

	// Unless the referrers or the pull rules must be checked, the list may be enough to show that the ref is
	// up to date.
	cause := s.chooseQueueCause(ctx, rec, tags, fallbacks)
	if s.current.hasPullRules && !rec.GetDeleted() {
		cause = queue.SweptWhole
	}
	if cause == queue.Swept {
		if served != "" && s.isShadowResultCurrent(ref, served) {
			return nil
		}
		if isUpToDate, err := s.Reconciler.IsUpToDate(ref, served); isUpToDate || err != nil {
			return err
		}
	}

	// A worker sends the requests, but the sweep limits their rate by the pace at which it queues refs.
	requests := 1
	if cause == queue.SweptWhole {
		requests = requestsWithReferrers
	}
	if err := s.pace.Wait(ctx, requests); err != nil {
		return err
	}

	// The platforms of a ref have their turn together with its referrers.
	hasList := tags != nil
	if hasList && isRequired(rec) && s.isReferrerCheckDue(ref) {
		if err := s.CheckPlatforms(ctx, rec); err != nil {
			return err
		}
	}
	s.Queue.AddFor(queue.KeyOf(ref), cause)
	return nil
}

// isRequired reports whether a record requires its tag to exist: it is neither deleted nor expired.
// catalog.Optional is true for a record that has expired.
func isRequired(rec *catalogv1.Record) bool {
	return !rec.GetDeleted() && !catalog.Optional(rec)
}

// mayDiffer reports whether a listed tag differs from its record according to the list, or was found to differ
// before. served is the tag's digest in the list, or empty.
func (s *Sweeper) mayDiffer(rec *catalogv1.Record, served string) bool {
	if rec.GetDeleted() {
		return true
	}
	if served != "" && served != catalog.TagDigest(rec) {
		return true
	}
	if s.Config.Headquarters() && catalog.Optional(rec) {
		return true // The record has expired, but headquarters has the tag.
	}

	ref := catalog.RefOf(rec)
	return s.Refs.Pending(ref) != nil || s.Desired.Catalog().Deletion(ref, s.Config.Site) != nil
}

// sweepMissing handles a record whose tag the registry does not list. There are three outcomes:
//
//   - The tag should exist, so the record is added to s.missing.
//   - The absence of the tag is already accounted for, so nothing is done.
//   - Otherwise the ref is queued, so that a worker examines it.
func (s *Sweeper) sweepMissing(ref catalog.Ref, rec *catalogv1.Record, due bool) error {
	// A pending ref with a digest had an image under its tag, which is now lost. If the ref waits for the end of
	// a freeze (queue.Thaw), queue it now, since the repair must not wait.
	key := queue.KeyOf(ref)
	if s.Refs.Pending(ref).GetDigest() != "" && s.Queue.WaitsFor(key, queue.Thaw) {
		s.Queue.Add(key)
	}

	if s.isShadowResultCurrent(ref, "" /* served */) || s.Desired.StaysDeleted(ref) {
		return nil
	}
	if isRequired(rec) && s.Desired.Keeps(ref) {
		// The tag should exist. queueMissing queues it later, together with the other missing tags.
		s.missing = append(s.missing, rec)
		s.current.foundWork = true
		return nil
	}
	if s.depth == depthQuick && !due && !catalog.Optional(rec) {
		// The tag should be missing, and its record is not recent. This site processes such a record without
		// the sweep, as it follows the catalog. So a quick sweep skips it.
		return nil
	}

	stored, err := s.Refs.Stored(ref)
	if err != nil {
		// A record that requires the deletion of its tag goes to a worker even without the stored state.
		if rec.GetDeleted() && !catalog.Optional(rec) {
			s.current.foundWork = true
			s.Queue.AddFor(key, queue.Swept)
		}
		return err
	}
	if !s.explainsAbsence(stored, rec) {
		s.current.foundWork = true
		s.Queue.AddFor(key, queue.Swept)
	}
	return nil
}

// explainsAbsence reports whether the stored state of a ref already accounts for the absence of its tag.
func (s *Sweeper) explainsAbsence(stored refs.Stored, rec *catalogv1.Record) bool {
	switch {
	case catalog.Optional(rec) && !stored.TagMayExist():
		return true // The record has expired, and this site did not have the tag.
	case rec.GetDeleted():
		// This site must have deleted the tag itself.
		return stored.Base == "" && stored.HasApplied(s.Desired.Catalog(), rec)
	default:
		// A tag without a stored state was never here, because the group keeps only newer tags.
		return !stored.Known
	}
}

// CheckPlatforms checks that the registry still has the manifests of all platforms under the index of a
// record, and starts a repair if one is missing. A clean-up that deletes untagged manifests removes them,
// while the tag keeps its digest.
func (s *Sweeper) CheckPlatforms(ctx context.Context, rec *catalogv1.Record) error {
	repo := rec.GetRepository()
	target := rec.GetTarget()
	getCached := func(_ context.Context, digest string) (registry.Manifest, error) {
		m, err := s.Store.Manifest(digest)
		return registry.Manifest(m), err
	}
	closure, err := s.Content.Closure(ctx, target, getCached)
	if err != nil || s.Refs.Pending(catalog.RefOf(rec)) != nil {
		return nil //nolint:nilerr // the index is not cached here, or the image is still being delivered
	}

	for digest, isManifest := range closure {
		if !isManifest || digest == target.GetDigest() || !registry.ValidDigest(digest) {
			continue
		}
		if err := s.pace.Wait(ctx, 1); err != nil {
			return err
		}
		if _, err := s.Registry.Resolve(ctx, repo, digest); errors.Is(err, registry.ErrNotFound) {
			return s.Publisher.RepairLostManifest(catalog.RefOf(rec), digest)
		}
	}
	return ctx.Err()
}

// readHoldTag returns the digest of a hold tag. served is its digest in the list of tags, which only Harbor
// provides. If served is empty, it asks the registry.
func (s *Sweeper) readHoldTag(ctx context.Context, ref catalog.Ref, served string) (string, error) {
	if served != "" {
		return served, nil
	}
	if err := s.pace.Wait(ctx, 1); err != nil {
		return "", err
	}
	return s.Registry.Observe(ctx, ref)
}
