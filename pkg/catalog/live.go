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

// Package keep decides which images are live. This file stores and collects what it needs to know.

// promotedAt returns when the last rollout of a tag started; zero if there was none. For a record from before feature
// level 9 it is an estimate.
func promotedAt(rec *catalogv1.Record) time.Time {
	switch at := rec.GetLifecycle().GetPromotedAt(); {
	case at != nil:
		return at.AsTime()
	case countRollouts(rec.GetReleases()) > 0:
		return rec.PublishedAt.AsTime()
	case RolloutOfPublisher(rec.GetPublishedBy()) != "":
		return OrderedAt(rec) // published_at is when the rollout settled, which may be after later ones started
	}
	return time.Time{}
}

// promotedForAllAt is promotedAt for the rollouts that have become the base.
func promotedForAllAt(rec *catalogv1.Record) time.Time {
	switch l := rec.GetLifecycle(); {
	case l.GetPromotedForAllAt() != nil:
		return l.PromotedForAllAt.AsTime()
	case l.GetPromotedAt() == nil && countRollouts(rec.GetReleases()) == 0:
		return promotedAt(rec) // the estimate
	}
	return time.Time{}
}

// releasedAt is promotedAt for the rollouts that have reached a group, and were not rolled back.
func releasedAt(rec *catalogv1.Record, group string) time.Time {
	if releaseOf(rec, group).GetRollout() != "" {
		return promotedAt(rec)
	}
	return promotedForAllAt(rec)
}

// onlyPromoted returns the records that have had a rollout. The others don't decide what is live.
func onlyPromoted(records []*catalogv1.Record) []*catalogv1.Record {
	return slices.DeleteFunc(slices.Clone(records), func(rec *catalogv1.Record) bool { return promotedAt(rec).IsZero() })
}

// notePromotion makes a record the last promoted one of its repository, even if the clock has gone back.
func (e *edit) notePromotion(rec *catalogv1.Record) {
	if e.m.level < feature.LiveImages {
		return
	}
	at := e.m.clock
	before := &Snapshot{state: e.m.state}
	for other := range before.Repository(rec.Repository) {
		if earlier := promotedAt(other); !earlier.Before(at) {
			at = earlier.Add(time.Nanosecond)
		}
	}
	setPromotion(rec, at, promotedForAllAt(rec))
}

// notePromotionForAll notes that the layer of a rollout has become the base of a record.
func (e *edit) notePromotionForAll(rec *catalogv1.Record) {
	if e.m.level >= feature.LiveImages {
		setPromotion(rec, promotedAt(rec), promotedAt(rec))
	}
}

// keepPromotion lets a changed record remember its promotion. So a channel stays one after a signature or a push.
func (e *edit) keepPromotion(stored, rec *catalogv1.Record) {
	forgotten := rec.GetLifecycle().GetPromotedAt() == nil && !promotedAt(stored).IsZero()
	if e.m.level >= feature.LiveImages && forgotten {
		setPromotion(rec, promotedAt(stored), promotedForAllAt(stored))
	}
}

// marksRelease reports whether only a layer says that a tag was promoted for its groups. It must stay then, even if the
// base has the same image, as in a repository that is not staged.
func (e *edit) marksRelease(rec *catalogv1.Record, l *layer) bool {
	return e.m.level >= feature.LiveImages && l.Rollout != "" && promotedForAllAt(rec).Before(promotedAt(rec))
}

func setPromotion(rec *catalogv1.Record, at, forAll time.Time) {
	rec.Lifecycle = proto.CloneOf(cmp.Or(rec.Lifecycle, &catalogv1.Lifecycle{}))
	rec.Lifecycle.PromotedAt = timestamppb.New(at)
	if !forAll.IsZero() {
		rec.Lifecycle.PromotedForAllAt = timestamppb.New(forAll)
	}
}

// Tags returns the selected tags that the set's group shows in a repository, whether they are in the set or not. Only
// fanout's own packages can name the type of the result, and it may change.
func (n *Newest) Tags(repo string) *keep.Repository {
	return n.tagsAmong(slices.Collect(n.snap.Repository(repo)), tagfilter.For(n.rule.GetTags(), repo))
}

// SparedSince returns the images of a repository that were certainly live or pinned at an earlier revision.
func (n *Newest) SparedSince(repo string, revision uint64) map[string]bool {
	var unchanged []*catalogv1.Record
	for rec := range n.snap.Repository(repo) {
		if rec.Revision <= revision {
			unchanged = append(unchanged, rec)
		} else if !promotedAt(rec).IsZero() {
			return nil // it may have been live instead of another
		}
	}
	return n.tagsAmong(unchanged, tagfilter.For(n.rule.GetTags(), repo)).Spared()
}

// tagsAmong is Tags for some records of a repository.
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
			Released: releasedAt(rec, n.group),
			Moved:    len(knownDigests(rec)) > 1,
			Pinned:   hasPin(rec, shortDigest(image), pinned),
		}
	}
	return keep.New(int(n.keep), tags)
}

// hasPin reports whether an image of a record is pinned, or one of its platforms. Some runtimes report the digest of the
// platform that they run.
func hasPin(rec *catalogv1.Record, image string, pinned map[string]bool) bool {
	isPinned := func(digest string) bool { return pinned[digest] }
	for _, index := range rec.GetLifecycle().GetIndexes() {
		if index.GetDigest() == image && slices.ContainsFunc(index.GetChildren(), isPinned) {
			return true
		}
	}
	return isPinned(image)
}

// MakesLive reports whether the promotion of an item protects it from subscribe.keep in some group of a plan. Then it
// has an effect even if the catalog gives that image to all groups already.
func (s *Snapshot) MakesLive(plan *catalogv1.Plan, item *catalogv1.RolloutItem) bool {
	if s.groupLevel < feature.LiveImages || !IsRelease(item.GetTag()) {
		return false
	}
	repo := item.GetRepository()
	promoted := onlyPromoted(slices.Collect(s.Releases(repo)))
	isItem := func(t keep.Tag) bool { return t.Name == item.GetTag() }
	for _, wave := range plan.GetWaves() {
		for _, path := range wave.GetGroups() {
			g, _ := s.Group(path)
			selects := tagfilter.For(g.GetKeepRule().GetTags(), repo)
			subscribed := MatchScope(g.GetDemand(), repo) && (selects == nil || selects(item.GetTag()))
			if !subscribed || g.GetKeep() == 0 {
				continue
			}
			live := s.Newest(g.GetKeep()).For(path).tagsAmong(promoted, selects).Live()
			if !slices.ContainsFunc(live, isItem) {
				return true
			}
		}
	}
	return false
}
