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
	tags := s.settings.GetSubscribe().GetTags()
	countsImages := s.Keep() > 0 && s.groupLevel >= feature.Lifecycle
	needsRule := tags != nil || countsImages
	if s.isHeadquarters || !needsRule {
		return nil
	}

	// A live tag, such as the last promoted version, is kept however old it is. That needs its record. A group with
	// a partial catalog gets only the records that its parent selects, and an older parent leaves out old live
	// tags. So the rule includes live tags only if the group gets all records (Keep is 0), or if the parent sends
	// those of live tags.
	getsLive := s.partial.GetKeep() == 0 || s.partial.GetLive()
	return &catalogv1.KeepRule{Tags: tags, Live: s.groupLevel >= feature.LiveImages && getsLive}
}

// Under changes the set to that of a group with a KeepRule, and returns n. With a nil rule, the set follows
// the older rule that Newest describes.
//
// With a rule, the set has only tags that the rule's filter selects, and the number to keep counts images
// instead of tags: the set has all selected tags of the newest images. If rule.Live is true, it also has the
// tags of the live and the pinned images. Pins are always in the set, and are not counted. A signature is in
// the set if its image is.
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
// filter of tags, or nil if all tags are selected.
//
// The limit n.keep applies separately to the served tags and to the staged tags. A "placeholder" is a staged tag
// that is within the limit of staged tags, but is excluded because it is older than all kept served tags. It still
// takes a place within that limit, so its record affects which other tags are kept.
func (n *Newest) excludedAmong(
	records []*catalogv1.Record, selects func(string) bool,
) (excluded map[string]bool, placeholders []string) {
	excluded = map[string]bool{}

	// Records with a revision higher than through are not counted, and stay in the set. They belong to an
	// unfinished resync, which may still bring other records.
	through := n.snap.position.Revision
	if through == 0 && !n.snap.replacingEpoch {
		// The group is receiving its first records. None of them is out of date, and the newest come first.
		through = n.snap.Reached().Revision
	}

	var served, staged, pins []*catalogv1.Record
	for _, rec := range records {
		switch {
		case IsPin(rec):
			pins = append(pins, rec)
		case Tombstone(rec) || !IsRelease(rec.Tag):
			// The records of deleted tags are always in the set, and signatures are handled last.
		case selects != nil && !selects(rec.Tag):
			excluded[rec.Tag] = true
		case n.keep == keepAll, rec.Revision > through:
			// The tag is in the set, and is not counted.
		case n.group != "" && ShownBy(rec, n.group) == "":
			staged = append(staged, rec)
		default:
			served = append(served, rec)
		}
	}

	// Of the served tags, keep the newest images, and also the "spared" ones: those that are live, pinned, or
	// needed for a rollback.
	slices.SortFunc(served, CompareAge)
	oldestKept := n.keepFirst(served, excluded)
	if n.rule.GetLive() && len(excluded) > 0 {
		spared := n.tagsAmong(slices.Concat(served, pins), nil /* no filter */).Spared()
		for _, rec := range served {
			if spared[ShownBy(rec, n.group)] {
				delete(excluded, rec.Tag)
			}
		}
	}

	placeholders = n.excludeStaged(staged, oldestKept, excluded)
	excludeSignatures(records, through, excluded)
	return excluded, placeholders
}

// excludeStaged adds the staged tags that are not kept to excluded, and returns the placeholders among them.
// oldestKept is the served record with which the limit was reached, or nil.
func (n *Newest) excludeStaged(
	staged []*catalogv1.Record, oldestKept *catalogv1.Record, excluded map[string]bool,
) (placeholders []string) {
	// Keep the images that changed last.
	slices.SortFunc(staged, func(a, b *catalogv1.Record) int { return cmp.Compare(b.Revision, a.Revision) })
	n.keepFirst(staged, excluded)

	for _, rec := range staged {
		if excluded[rec.Tag] {
			continue
		}
		if n.rule.GetLive() && countRollouts(rec.Releases) > 0 {
			continue // A rollout will make the tag live.
		}
		if oldestKept != nil && CompareAge(oldestKept, rec) < 0 {
			// The tag is so old that it would be removed as soon as it is served.
			excluded[rec.Tag] = true
			placeholders = append(placeholders, rec.Tag)
		}
	}
	return placeholders
}

// keepFirst keeps the first n.keep images of a sorted list of records, and adds the tags of all other records
// to excluded. lastKept is the record with which the limit was reached, or nil if there is room for more
// images.
//
// An expired image does not count against the limit, since a site may lack it. It is kept only if it is among the
// first n.keep of all images. For example, with keep: 2 and the images A (expired), B, C (expired) and D, all but C
// are kept.
func (n *Newest) keepFirst(records []*catalogv1.Record, excluded map[string]bool) (lastKept *catalogv1.Record) {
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
		case Expired(rec) && !firstImages[image]:
			excluded[rec.Tag] = true
		case Expired(rec):
			// The tag is kept, but does not count.
		default:
			countedImages[image] = true
			if len(countedImages) == int(n.keep) {
				lastKept = rec
			}
		}
	}
	return lastKept
}
