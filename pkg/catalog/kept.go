package catalog

import (
	"cmp"
	"slices"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/tagfilter"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// With subscribe.keep and subscribe.tags, the registries of a group have only some tags of each repository: the
// kept tags. The type Newest is the set of these refs, and all other tags are "excluded". This file computes the set
// by the rule that applies from feature level 5 on, which counts images. newest.go has the older rule, which counts
// tags.
//
// For example, with keep: 2 and the tags latest and 3 (the same image), 2 and 1, only the tag 1 is excluded.
//
// For one group, a tag is either "served", if the group should have the tag now, or "staged", if the group only gets
// its content ahead of a promotion. ShownBy returns "" for a staged tag.

// KeepRule returns the rule by which this group chooses its kept tags. The group reports it to the groups
// above, so that they compute the same set. It is nil if the group's registries have all tags, or if
// subscribe.keep still counts tags instead of images.
//
// The rule depends on the feature level, so that all members start to count images at the same entry of the
// log. A filter of tags does not wait for that level, since the only consequence is that older members still
// deliver the tags that it excludes.
func (s *Snapshot) KeepRule() *catalogv1.KeepRule {
	if s.isHeadquarters {
		return nil // Its registries have all tags.
	}

	filter := s.settings.GetSubscribe().GetTags()
	countsImages := s.Keep() != keepAll && s.groupLevel >= feature.Lifecycle
	if filter == nil && !countsImages {
		return nil
	}
	return &catalogv1.KeepRule{Tags: filter, Live: s.canKeepLiveTags()}
}

// canKeepLiveTags reports whether this group can keep its live tags, such as the last promoted version, however old
// they are. It needs their records for that.
func (s *Snapshot) canKeepLiveTags() bool {
	if s.groupLevel < feature.LiveImages {
		return false
	}
	if s.partial.GetKeep() == keepAll {
		return true // The parent leaves out no record because of its age.
	}
	// The parent leaves out old records. An older parent does that even for live tags, and then Live is false.
	return s.partial.GetLive()
}

// Under changes the set to that of a group with a KeepRule, and returns n. With a nil rule, the set follows
// the older rule that Newest describes.
//
// With a rule, the set has only tags that the rule's filter selects, and the number to keep counts images
// instead of tags: the set has all selected tags of the newest images. If rule.Live is true, it also has the
// tags of the live and the pinned images. Pins, the records that publish an image by its digest, are always in
// the set, and are not counted. A signature is in the set if its image is.
func (n *Newest) Under(rule *catalogv1.KeepRule) *Newest {
	n.rule = rule
	n.excluded = nil
	return n
}

// excludedByRule returns the tags of a repository that are not in the set, for a set with a KeepRule.
func (n *Newest) excludedByRule(repo string) map[string]bool {
	selects := tagfilter.For(n.rule.GetTags(), repo)
	if selects == nil && n.keep == keepAll {
		return map[string]bool{}
	}
	excluded, _ := n.excludedAmong(slices.Collect(n.snap.Repository(repo)), selects)
	return excluded
}

// excludedAmong returns the tags that are not in the set, given all records of a repository. selects is the
// filter of tags, or nil if all tags are selected. It also returns the placeholders: see excludeStaged.
//
// The limit n.keep applies separately to the served tags and to the staged tags.
func (n *Newest) excludedAmong(
	records []*catalogv1.Record, selects func(string) bool,
) (excluded map[string]bool, placeholders []string) {
	excluded = map[string]bool{}
	lastCounted := n.lastCountedRevision()

	var served, staged, pins []*catalogv1.Record
	for _, rec := range records {
		switch {
		case IsPin(rec):
			pins = append(pins, rec)
		case Tombstone(rec):
			// The record of a deleted tag is always in the set.
		case !IsRelease(rec.Tag):
			// This is a signature. It depends on its image, so it is handled last.
		case selects != nil && !selects(rec.Tag):
			excluded[rec.Tag] = true
		case n.keep == keepAll, rec.Revision > lastCounted:
			// The tag is in the set, and is not counted.
		case n.group != "" && ShownBy(rec, n.group) == "":
			staged = append(staged, rec)
		default:
			served = append(served, rec)
		}
	}

	oldestServed := n.excludeServed(served, pins, excluded)
	placeholders = n.excludeStaged(staged, oldestServed, excluded)
	excludeSignatures(records, lastCounted, excluded)
	return excluded, placeholders
}

// lastCountedRevision returns the revision up to which records count against the limit. Later records stay in the
// set. They belong to an unfinished resync (a catch-up with the parent), which may still bring other records.
func (n *Newest) lastCountedRevision() uint64 {
	isFirstResync := n.snap.position.Revision == 0 && !n.snap.replacingEpoch
	if isFirstResync {
		// No record is out of date, and the newest come first. So all that have arrived can count.
		return n.snap.Reached().Revision
	}
	return n.snap.position.Revision
}

// excludeServed adds the served tags that are not kept to excluded. It returns the oldest record that counts against
// the limit, or nil if the limit is not reached.
func (n *Newest) excludeServed(served, pins []*catalogv1.Record, excluded map[string]bool) *catalogv1.Record {
	slices.SortFunc(served, CompareAge)
	oldestServed := n.excludeBeyondLimit(served, excluded)

	// The images that are live, pinned, or needed for a rollback are spared, however old they are.
	if n.rule.GetLive() && len(excluded) > 0 {
		spared := n.tagsAmong(slices.Concat(served, pins), nil /* no filter */).Spared()
		for _, rec := range served {
			if spared[ShownBy(rec, n.group)] {
				delete(excluded, rec.Tag)
			}
		}
	}
	return oldestServed
}

// excludeStaged adds the staged tags that are not kept to excluded. oldestServed is the result of excludeServed.
//
// It returns the "placeholders": the staged tags that are within the limit, but too old to be kept. They still take
// up a place within the limit, so a group needs their records to compute which other tags are kept.
func (n *Newest) excludeStaged(
	staged []*catalogv1.Record, oldestServed *catalogv1.Record, excluded map[string]bool,
) (placeholders []string) {
	// Keep the images that changed last.
	slices.SortFunc(staged, func(a, b *catalogv1.Record) int { return cmp.Compare(b.Revision, a.Revision) })
	n.excludeBeyondLimit(staged, excluded)

	for _, rec := range staged {
		if excluded[rec.Tag] {
			continue
		}
		if n.rule.GetLive() && countRollouts(rec.Releases) > 0 {
			continue // A rollout will make the tag live.
		}
		if oldestServed != nil && CompareAge(oldestServed, rec) < 0 {
			// The tag is older than oldestServed, so it would be removed as soon as it is served.
			excluded[rec.Tag] = true
			placeholders = append(placeholders, rec.Tag)
		}
	}
	return placeholders
}

// excludeBeyondLimit keeps the first n.keep images of a sorted list of records, and adds the tags of all other
// records to excluded. lastKept is the record with which the limit was reached, or nil if there is room for more.
//
// An expired image, which headquarters has deleted, does not count against the limit, since a site may lack it. It is
// kept only if it is among the first n.keep of all images. For example, with keep: 2 and the images A (expired), B,
// C (expired) and D, all but C are kept.
func (n *Newest) excludeBeyondLimit(records []*catalogv1.Record, excluded map[string]bool) (lastKept *catalogv1.Record) {
	countedImages := map[string]bool{} // the images that count against the limit
	firstImages := map[string]bool{}   // the first n.keep images, including expired ones
	for _, rec := range records {
		image := ShownBy(rec, n.group)
		if image == "" {
			// The tag is staged for this group, so use the newest image of its record.
			image = knownDigests(rec)[0]
		}
		if len(firstImages) < int(n.keep) {
			firstImages[image] = true
		}

		switch {
		case countedImages[image]:
			// This is another tag of a kept image.
		case lastKept != nil:
			// The limit is reached.
			excluded[rec.Tag] = true
		case Expired(rec):
			if !firstImages[image] {
				excluded[rec.Tag] = true
			}
		default:
			countedImages[image] = true
			if len(countedImages) == int(n.keep) {
				lastKept = rec
			}
		}
	}
	return lastKept
}
