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

// sweepRepository compares the tags of one repository with its records, and queues the refs that may differ.
// It postpones the repository if the queue is too full for it.
func (s *Sweeper) sweepRepository(ctx context.Context, repo string) {
	defer func(d depth) { s.depth = d }(s.depth)
	s.depth = max(s.depth, s.owedDepth[repo])
	delete(s.postponed, repo)
	if s.Refs.IsDeferred(repo) || s.unavailableErr != nil || s.depth == depthWhole && s.isQueueFull() {
		s.postpone(repo)
		return
	}
	if s.depth != depthWhole && s.Changes.isUnchanged(repo, s.number) {
		delete(s.owedDepth, repo)
		s.sweepUnchangedRepository(ctx, repo)
		return
	}

	tags, err := s.listTags(ctx, repo)
	if local.IsClosed(err) {
		for ref := range s.Desired.Catalog().Refs(repo) { // so that they are reported
			s.Queue.AddUnlessWaiting(queue.KeyOf(ref))
		}
		s.noteRead(repo)
		return
	}

	s.current = s.compareNames(repo, tags)
	if err == nil && !s.current.isQuiet && s.current.differences > fewDifferences && s.isQueueFull() {
		s.postpone(repo)
		return
	}

	// The records are swept even if the tags could not be listed.
	var fallbacks map[string]string
	if err == nil {
		s.current.hasPullRules = s.needsPullRuleCheck(ctx, repo)
		fallbacks, err = s.sweepTags(ctx, repo, tags)
	}
	err = cmp.Or(err, s.sweepRecords(ctx, repo, fallbacks))
	delete(s.quietChecksums, repo)

	if err != nil {
		if s.depth != depthRegular {
			s.owedDepth[repo] = s.depth
		}
		s.noteFailure(ctx, repo, err)
		return
	}

	if !s.current.foundWork && s.depth != depthWhole {
		s.quietChecksums[repo] = s.current.checksum
	}
	delete(s.owedDepth, repo)
	s.noteRead(repo)
}

// sweepRecords sweeps the records of the repository whose listing is in s.current. fallbacks is the result of
// sweepTags.
func (s *Sweeper) sweepRecords(ctx context.Context, repo string, fallbacks map[string]string) error {
	snap := s.Desired.Catalog()
	for ref, revision := range snap.Refs(repo) {
		due := s.isDue(ref, revision)
		if _, listed := s.current.tags[ref.Tag]; s.current.isQuiet && !(due && listed) {
			continue
		}

		rec, _ := snap.Get(ref)
		if err := s.sweepRecord(ctx, rec, due, fallbacks); err != nil {
			return err
		}
	}

	// A quick sweep also checks the tags that are likely to have moved.
	for _, rec := range s.current.movable {
		s.pace.Asked++
		s.Queue.AddFor(queue.KeyOf(catalog.RefOf(rec)), queue.Swept)
	}
	return nil
}

// listTags returns all tags of a repository with their digests. A digest is empty if the list does not show
// it. A repository that does not exist has no tags.
func (s *Sweeper) listTags(ctx context.Context, repo string) (map[string]string, error) {
	if err := s.unread[repo]; err != nil {
		return nil, err // found a moment ago
	}
	if err := s.pace.Wait(ctx, 1); err != nil {
		return nil, err
	}

	tags, err := s.readTags(ctx, repo)
	if errors.Is(err, registry.ErrNotFound) {
		return map[string]string{}, nil // the repository was deleted meanwhile, or has no tag left
	}
	return tags, err
}

// readTags requests the list of a repository's tags. A whole sweep and the first sweep read only the names.
// Other sweeps also read the digests, if the registry lists them.
func (s *Sweeper) readTags(ctx context.Context, repo string) (map[string]string, error) {
	if s.depth != depthWhole && !s.isFirstSweep {
		tags, err := s.Registry.TagDigests(ctx, repo)
		if s.Config.Registry.Type == registry.TypeHarbor {
			s.pace.Asked += 1 + len(tags)/100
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
func (s *Sweeper) sweepTags(ctx context.Context, repo string, tags map[string]string) (fallbacks map[string]string, firstErr error) {
	fallbacks = map[string]string{}
	for tag, served := range tags {
		ref := catalog.Ref{Repository: repo, Tag: tag}
		if s.isFirstSweep {
			s.Reconciler.Index(ctx, ref)
		}

		subject, isFallback := registry.IsFallbackTag(tag)
		if s.current.isQuiet && !isFallback && !s.isDue(ref, 0) {
			continue
		}

		if registry.IsHoldTag(tag) {
			if err := s.Holds.ObserveHoldTag(ctx, ref, func() (string, error) { return s.readHoldTag(ctx, ref, served) }); err != nil {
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

	if !s.Config.Headquarters() || s.current.isQuiet || s.depth == depthQuick {
		return fallbacks, firstErr
	}

	// Queue the old tags that have been deleted, so that their stored states are removed. A tag is old if the
	// registry had it before the agent was installed.
	err := s.Refs.EachOf(repo, func(tag string, st refs.Stored) bool {
		if _, listed := tags[tag]; st.IsOld() && !listed {
			s.Queue.AddFor(queue.Key{Repository: repo, Tag: tag}, queue.Swept)
		}
		return true
	})
	return fallbacks, cmp.Or(firstErr, err)
}

// readFallbackTag returns the digest of a fallback tag. served is its digest in the list of tags, or empty. If
// the list has no digest and the tag is not due, it returns the digest that an earlier sweep has read, or a
// placeholder.
func (s *Sweeper) readFallbackTag(ctx context.Context, ref catalog.Ref, served string) (digest string, err error) {
	switch last, _ := s.fallbackDigests.Peek(ref); {
	case served != "":
		return served, nil
	case !s.isDue(ref, 0):
		return cmp.Or(last, "not read"), nil
	default:
		if err := s.pace.Wait(ctx, 1); err != nil {
			return "", err
		}
		if digest, err = s.Registry.Observe(ctx, ref); err != nil {
			return "", err
		}
	}
	s.fallbackDigests.Add(ref, digest)
	return digest, nil
}

// sweepTagWithoutRecord queues a tag of headquarters that has no record, unless the lists show that there is
// nothing to do. served is the tag's digest in the list, or empty.
//
// If the store has no state for the tag either, it was pushed since the last sweep. It then gets a higher
// priority, so that it does not wait behind all the old tags from before the agent was installed.
func (s *Sweeper) sweepTagWithoutRecord(ctx context.Context, ref catalog.Ref, served string) error {
	stored, err := s.Refs.Stored(ref)
	if err != nil {
		return err
	}

	isNew := !stored.Known && s.Baseline.HasBaseline(ref.Repository) && s.Desired.Publishes(ref)
	pushed := isNew || stored.Known && !stored.IsOld() && s.Desired.Publishes(ref)
	if !pushed && served == "" && !s.isDue(ref, 0) {
		return nil
	}
	if !isNew {
		if agrees, err := s.Reconciler.IsUpToDate(ref, served); agrees || err != nil {
			return err
		}
	}

	if pushed {
		s.notePush()
	}

	if err := s.pace.Wait(ctx, 1); err != nil {
		return err
	}
	if isNew {
		s.Queue.AddUnlessWaiting(queue.KeyOf(ref))
	} else {
		s.Queue.AddFor(queue.KeyOf(ref), queue.SweptOld)
	}
	return nil
}

// sweepRecord queues the ref of a record, unless the lists show that there is nothing to do. due is the result
// of isDue for the ref, and fallbacks is the result of sweepTags.
func (s *Sweeper) sweepRecord(ctx context.Context, rec *catalogv1.Record, due bool, fallbacks map[string]string) error {
	ref := catalog.RefOf(rec)
	tags := s.current.tags
	if lost, err := s.Holds.RestoreLostHolds(ctx, rec, tags); err != nil || lost {
		s.current.foundWork = true
		s.Queue.Add(queue.KeyOf(ref))
		return err
	}
	rec = s.Desired.Project(rec)
	served, listed := tags[ref.Tag]
	if tags != nil && !listed {
		return s.sweepMissing(ref, rec, due)
	}
	if unserved := s.Refs.Unserved(ref); listed && unserved != "" && (served == "" || served == unserved) {
		return nil // it is asked for at a rate of its own
	}
	if listed && s.mayDiffer(rec, served) {
		s.current.foundWork = true
	} else if !due {
		if s.depth == depthQuick && listed && served == "" {
			s.current.noteMovable(rec)
		}
		return nil
	}
	cause := s.queueCauseOf(ctx, rec, tags, fallbacks)
	if s.current.hasPullRules && !rec.GetDeleted() {
		cause = queue.SweptWhole
	}
	if cause == queue.Swept {
		if served != "" && s.isShadowResultCurrent(ref, served) {
			return nil
		}
		if agrees, err := s.Reconciler.IsUpToDate(ref, served); agrees || err != nil {
			return err
		}
	}
	requests := 1
	if cause == queue.SweptWhole {
		requests = requestsWithReferrers
	}
	if err := s.pace.Wait(ctx, requests); err != nil {
		return err
	}
	if tags != nil && !rec.GetDeleted() && !catalog.Optional(rec) && s.isReferrerCheckDue(ref) {
		if err := s.CheckPlatforms(ctx, rec); err != nil {
			return err
		}
	}
	s.Queue.AddFor(queue.KeyOf(ref), cause)
	return nil
}

// mayDiffer reports whether a listed tag differs from its record according to the list, or was found to differ
// before. served is the tag's digest in the list, or empty.
func (s *Sweeper) mayDiffer(rec *catalogv1.Record, served string) bool {
	ref := catalog.RefOf(rec)
	return rec.GetDeleted() || served != "" && served != catalog.TagDigest(rec) || s.Config.Headquarters() && catalog.Optional(rec) ||
		s.Refs.Pending(ref) != nil || s.Desired.Catalog().Deletion(ref, s.Config.Site) != nil
}

// sweepMissing handles a record whose tag the registry does not list. It queues the ref, unless the tag should
// be missing and the stored state already agrees with that.
func (s *Sweeper) sweepMissing(ref catalog.Ref, rec *catalogv1.Record, due bool) error {
	if key := queue.KeyOf(ref); s.Refs.Pending(ref).GetDigest() != "" && s.Queue.WaitsFor(key, queue.Thaw) {
		s.Queue.Add(key) // a frozen tag was lost, which must not wait for the end of the freeze
	}
	if s.isShadowResultCurrent(ref, "") || s.Desired.Rests(ref) {
		return nil
	}
	if !rec.GetDeleted() && !catalog.Optional(rec) && s.Desired.Keeps(ref) {
		s.missing = append(s.missing, rec)
		s.current.foundWork = true
		return nil
	}
	if s.depth == depthQuick && !due && !catalog.Optional(rec) {
		return nil // it should be missing, and the bookmark says that this site knows
	}
	stored, err := s.Refs.Stored(ref)
	switch {
	case catalog.Optional(rec) && !stored.TagMayExist():
		return err
	case !rec.GetDeleted() && (err != nil || !stored.Known):
		return err // the group keeps newer tags, and this one was never here
	case rec.GetDeleted() && stored.Base == "" && stored.HasApplied(s.Desired.Catalog(), rec):
		return nil // this site has removed it
	}
	s.current.foundWork = true
	s.Queue.AddFor(queue.KeyOf(ref), queue.Swept)
	return err
}

// CheckPlatforms checks that the registry still has the manifests of all platforms under the index of a
// record, and starts a repair if one is missing. A clean-up that deletes untagged manifests removes them,
// while the tag keeps its digest.
func (s *Sweeper) CheckPlatforms(ctx context.Context, rec *catalogv1.Record) error {
	repo := rec.GetRepository()
	target := rec.GetTarget()
	set, err := s.Content.Closure(ctx, target, func(_ context.Context, digest string) (registry.Manifest, error) {
		m, err := s.Store.Manifest(digest)
		return registry.Manifest(m), err
	})
	if err != nil || s.Refs.Pending(catalog.RefOf(rec)) != nil {
		return nil //nolint:nilerr // it is not known here, or is being delivered
	}
	for digest, manifest := range set {
		if !manifest || digest == target.GetDigest() || !registry.ValidDigest(digest) {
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
