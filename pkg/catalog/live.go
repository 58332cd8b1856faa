package catalog

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/tagfilter"
	"github.com/fanout-io/fanout/internal/rules/keep"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// The live images of a repository are those of its channels, such as the tag "live", and of its last promoted
// version. subscribe.keep never removes them. Package keep decides which images are live. This file stores the
// times of promotions in the records, and converts records to the input of that package.
//
// A rollout adds a layer to a record. The layer gives the rollout's image to the groups that the rollout has reached.
// Once the rollout is final for all groups, its image becomes the base, which groups serve by default. So there are
// three times of promotion:
//
//   - promotedAt is the start of the last rollout.
//   - promotedForAllAt is the start of the last rollout that has become the base.
//   - ReleasedAt is one of these two, depending on whether a group gets its image from the layer of a rollout.

// promotedAt returns when the last rollout of a tag started, or the zero time if there was none.
func promotedAt(rec *catalogv1.Record) time.Time {
	if at := rec.GetLifecycle().GetPromotedAt(); at != nil {
		return at.AsTime()
	}

	// A record from before feature.LiveImages does not store the time, so estimate it.
	if countRollouts(rec.GetReleases()) > 0 {
		return rec.PublishedAt.AsTime()
	}
	baseIsFromRollout := RolloutOfPublisher(rec.GetPublishedBy()) != ""
	if baseIsFromRollout {
		// PublishedAt would be too late. It is the time at which the rollout became final, and later rollouts may
		// have started before that.
		return OrderedAt(rec)
	}
	return time.Time{}
}

// Promoted returns the records whose tags have had a rollout, the last promoted one first. It does not read the others.
func (s *Snapshot) Promoted() []*catalogv1.Record {
	lastFirst := func(a, b *catalogv1.Record) int { return promotedAt(b).Compare(promotedAt(a)) }
	return slices.SortedStableFunc(s.records.decodeAll(s.records.promoted.Scan), lastFirst)
}

// promotedForAllAt is like promotedAt, but counts only the rollouts whose image has become the base of the
// record.
func promotedForAllAt(rec *catalogv1.Record) time.Time {
	if at := rec.GetLifecycle().GetPromotedForAllAt(); at != nil {
		return at.AsTime()
	}
	if rec.GetLifecycle().GetPromotedAt() != nil {
		return time.Time{} // The record stores its times, so none of its rollouts has become the base.
	}

	// The record stores no times. The estimate of promotedAt describes the base only if no rollout has a layer.
	if countRollouts(rec.GetReleases()) > 0 {
		return time.Time{}
	}
	return promotedAt(rec)
}

// ReleasedAt returns when the last rollout of a tag started that has reached the given group, and was not rolled back. It
// returns the zero time if there was none.
func ReleasedAt(rec *catalogv1.Record, group string) time.Time {
	groupLayer := releaseOf(rec, group) // nil if the group serves the base
	if groupLayer.GetRollout() != noRollout {
		return promotedAt(rec) // The group gets its image from the layer of a rollout.
	}
	return promotedForAllAt(rec)
}

// onlyPromoted returns the records that have had a rollout. The other records have no effect on which images
// are live.
func onlyPromoted(records []*catalogv1.Record) []*catalogv1.Record {
	return slices.DeleteFunc(slices.Clone(records), func(rec *catalogv1.Record) bool { return promotedAt(rec).IsZero() })
}

// notePromotion stores in a record that a rollout of it starts now. It chooses a time after all other
// promotions in the repository, even if the clock has gone back.
func (e *edit) notePromotion(rec *catalogv1.Record) {
	if e.machine.level < feature.LiveImages {
		return
	}

	at := e.machine.clock
	before := &Snapshot{state: e.machine.state}
	for other := range before.Repository(rec.Repository) {
		if otherPromotedAt := promotedAt(other); !otherPromotedAt.Before(at) {
			at = otherPromotedAt.Add(time.Nanosecond)
		}
	}
	setPromotion(rec, at, promotedForAllAt(rec))
}

// notePromotionForAll notes that the layer of a rollout has become the base of a record.
func (e *edit) notePromotionForAll(rec *catalogv1.Record) {
	if e.machine.level >= feature.LiveImages {
		setPromotion(rec, promotedAt(rec), promotedAt(rec))
	}
}

// noteLostPromotion gives rec, the successor of stored, the time of a later promotion that a group has returned after a
// restore. stored may be nil.
func (e *edit) noteLostPromotion(rec, stored, returned *catalogv1.Record) {
	at := returned.GetLifecycle().GetPromotedAt().AsTime()
	if e.machine.level >= feature.RecoverWaves && at.After(rec.GetLifecycle().GetPromotedAt().AsTime()) {
		setPromotion(rec, at, promotedForAllAt(stored))
	}
}

// keepPromotion copies the times of the last promotion from the stored record to its successor rec, if the
// change has dropped them. So a channel remains a channel after a signature or a push.
func (e *edit) keepPromotion(stored, rec *catalogv1.Record) {
	if e.machine.level < feature.LiveImages {
		return
	}
	wasPromoted := !promotedAt(stored).IsZero()
	if wasPromoted && rec.GetLifecycle().GetPromotedAt() == nil {
		setPromotion(rec, promotedAt(stored), promotedForAllAt(stored))
	}
}

// marksRelease reports whether a layer is the only evidence that the tag was promoted for the layer's groups.
//
// Such a layer must stay even if the base has the same image. That happens if a push has given the image to all
// groups, and a rollout then promotes it for some of them.
func (e *edit) marksRelease(rec *catalogv1.Record, l *layer) bool {
	if e.machine.level < feature.LiveImages || l.Rollout == noRollout {
		return false
	}
	// If the last rollout has become the base, the two times are equal, and the base is evidence enough.
	return promotedForAllAt(rec).Before(promotedAt(rec))
}

// setPromotion sets the times of promotedAt and promotedForAllAt in a record. If forAll is zero, that time
// stays as it is.
func setPromotion(rec *catalogv1.Record, at, forAll time.Time) {
	rec.Lifecycle = proto.CloneOf(cmp.Or(rec.Lifecycle, &catalogv1.Lifecycle{}))
	rec.Lifecycle.PromotedAt = timestamppb.New(at)
	if !forAll.IsZero() {
		rec.Lifecycle.PromotedForAllAt = timestamppb.New(forAll)
	}
}

// Tags returns the tags of a repository that the group of n (see For) should serve and that subscribe.tags
// selects, whether or not they are among the newest. The type of the result is internal: only fanout's own
// packages can name it, and it may change.
func (n *Newest) Tags(repo string) *keep.Repository {
	return n.tagsAmong(slices.Collect(n.snap.Repository(repo)), tagfilter.For(n.rule.GetTags(), repo))
}

// SparedSince returns the images of a repository that subscribe.keep certainly spared at an earlier revision,
// because they were live, pinned, or needed for a rollback. It returns nil if a promoted record has changed
// since that revision.
func (n *Newest) SparedSince(repo string, revision uint64) map[string]bool {
	var unchanged []*catalogv1.Record
	for rec := range n.snap.Repository(repo) {
		if rec.Revision <= revision {
			unchanged = append(unchanged, rec)
		} else if !promotedAt(rec).IsZero() {
			return nil // At that revision, this record may have been live instead of another one.
		}
	}
	return n.tagsAmong(unchanged, tagfilter.For(n.rule.GetTags(), repo)).Spared()
}

// tagsAmong is like Tags, but reads only the given records of a repository. selects is the filter of tags, or
// nil if all tags are selected.
func (n *Newest) tagsAmong(records []*catalogv1.Record, selects func(string) bool) *keep.Repository {
	var served []*catalogv1.Record
	pinned := map[string]bool{} // by short digest
	for _, rec := range records {
		if IsPin(rec) {
			pinned[shortDigest(PinnedDigest(rec.Tag))] = true
		}
		selected := selects == nil || selects(rec.Tag)
		if selected && IsRelease(rec.Tag) && ShownBy(rec, n.group) != "" {
			served = append(served, rec)
		}
	}

	slices.SortFunc(served, CompareAge)

	tags := make([]keep.Tag, len(served))
	for i, rec := range served {
		image := ShownBy(rec, n.group)
		tags[i] = keep.Tag{
			Name:     rec.Tag,
			Image:    image,
			Promoted: promotedAt(rec),
			Released: ReleasedAt(rec, n.group),
			Moved:    len(knownDigests(rec)) > 1,
			Pinned:   hasPin(rec, shortDigest(image), pinned),
		}
	}
	return keep.New(int(n.keep), tags)
}

// hasPin reports whether an image of a record, or one of its platforms, is pinned. Platforms count because
// some container runtimes report the digest of the platform that they run. image and the keys of pinned are
// short digests.
func hasPin(rec *catalogv1.Record, image string, pinned map[string]bool) bool {
	isPinned := func(digest string) bool { return pinned[digest] }
	for _, index := range rec.GetLifecycle().GetIndexes() {
		if index.GetDigest() == image && slices.ContainsFunc(index.GetChildren(), isPinned) {
			return true
		}
	}
	return isPinned(image)
}

// MakesLive reports whether promoting an item would make its tag live, and so protect it from subscribe.keep,
// in some group of a plan. Such a promotion has an effect even if all groups have that image already.
func (s *Snapshot) MakesLive(plan *catalogv1.Plan, item *catalogv1.RolloutItem) bool {
	if s.groupLevel < feature.LiveImages || !IsRelease(item.GetTag()) {
		return false
	}

	promoted := onlyPromoted(slices.Collect(s.Releases(item.GetRepository())))
	for _, wave := range plan.GetWaves() {
		for _, path := range wave.GetGroups() {
			if s.makesLiveIn(path, item, promoted) {
				return true
			}
		}
	}
	return false
}

// makesLiveIn is MakesLive for the group with a path. promoted are the promoted records of the item's repository.
func (s *Snapshot) makesLiveIn(path string, item *catalogv1.RolloutItem, promoted []*catalogv1.Record) bool {
	repo, tag := item.GetRepository(), item.GetTag()
	group, _ := s.Group(path)
	selects := tagfilter.For(group.GetKeepRule().GetTags(), repo)
	switch {
	case selects != nil && !selects(tag):
		return false // The group's filter excludes the tag.
	case !MatchScope(group.GetDemand(), repo):
		return false // The group does not get the repository.
	case group.GetKeep() == keepAll:
		return false // The group keeps the tag anyway.
	}

	liveTags := s.Newest(group.GetKeep()).For(path).tagsAmong(promoted, selects).Live()
	isLiveAlready := slices.ContainsFunc(liveTags, func(t keep.Tag) bool { return t.Name == tag })
	return !isLiveAlready
}
