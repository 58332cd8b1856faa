package catalog

import (
	"cmp"
	"slices"

	"github.com/fanout-io/fanout/internal/feature"
	"github.com/fanout-io/fanout/internal/names/tagfilter"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// KeepRule returns the rule that this group tells the groups above. It is nil if its registries have everything,
// or if keep still counts tags. All members change to counting images at the same entry of the log. A filter of
// tags does not wait for that: only the older members then deliver what it excludes.
func (s *Snapshot) KeepRule() *catalogv1.KeepRule {
	tags := s.settings.GetSubscribe().GetTags()
	if s.isHeadquarters || tags == nil && (s.Keep() == 0 || s.groupLevel < feature.Lifecycle) {
		return nil
	}
	// An older parent does not send the records of old live tags, so the group can't promise to fetch them.
	getsLive := s.partial.GetKeep() == 0 || s.partial.GetLive()
	return &catalogv1.KeepRule{Tags: tags, Live: s.groupLevel >= feature.LiveImages && getsLive}
}

// Under changes the set to that of a group that reports a rule, and returns it. A nil rule changes nothing.
// Otherwise only selected tags are in the set, and the number counts their images: all selected tags of the newest
// images are in it. With the rule's Live, so are those of the live and the pinned images. Pins are always in it, and are
// not counted. Signatures follow their images.
func (n *Newest) Under(rule *catalogv1.KeepRule) *Newest {
	n.rule = rule
	n.excluded = nil
	return n
}

// excludedByRule returns the tags of a repository that are not in a set with a rule.
func (n *Newest) excludedByRule(repo string) map[string]bool {
	selects := tagfilter.For(n.rule.GetTags(), repo)
	if selects == nil && n.keep == 0 {
		return map[string]bool{}
	}
	out, _ := n.excludedAmong(slices.Collect(n.snap.Repository(repo)), selects)
	return out
}

// excludedAmong returns the tags that are not in the set, given all records of a repository. placed are those of them that
// still take the place of another.
func (n *Newest) excludedAmong(records []*catalogv1.Record, selects func(string) bool) (excluded map[string]bool, placeholders []string) {
	excluded = map[string]bool{}
	through := n.snap.position.Revision
	if through == 0 && !n.snap.replacingEpoch { // the first records of a group: none is out of date, and the newest come first
		through = n.snap.Reached().Revision
	}
	var served, staged, pins []*catalogv1.Record
	for _, rec := range records {
		switch {
		case IsPin(rec):
			pins = append(pins, rec)
		case Tombstone(rec) || !IsRelease(rec.Tag):
		case selects != nil && !selects(rec.Tag):
			excluded[rec.Tag] = true
		case n.keep == 0, rec.Revision > through:
		case n.group != "" && ShownBy(rec, n.group) == "":
			staged = append(staged, rec)
		default:
			served = append(served, rec)
		}
	}
	slices.SortFunc(served, CompareAge)
	oldest := n.keepFirst(served, excluded)
	if n.rule.GetLive() && len(excluded) > 0 {
		spared := n.tagsAmong(slices.Concat(served, pins), nil).Spared()
		for _, rec := range served {
			if spared[ShownBy(rec, n.group)] {
				delete(excluded, rec.Tag)
			}
		}
	}
	slices.SortFunc(staged, func(a, b *catalogv1.Record) int { return cmp.Compare(b.Revision, a.Revision) })
	n.keepFirst(staged, excluded)
	for _, rec := range staged {
		tooOld := oldest != nil && CompareAge(oldest, rec) < 0
		becomesLive := n.rule.GetLive() && countRollouts(rec.Releases) > 0
		if tooOld && !becomesLive && !excluded[rec.Tag] {
			excluded[rec.Tag] = true
			placeholders = append(placeholders, rec.Tag)
		}
	}
	excludeSignatures(records, through, excluded)
	return excluded, placeholders
}

// keepFirst adds to out the records that have none of the first images in a list. It returns the first record of the
// last image that is kept, or nil if there is room for more.
func (n *Newest) keepFirst(records []*catalogv1.Record, excluded map[string]bool) (last *catalogv1.Record) {
	kept := map[string]bool{}
	seen := map[string]bool{} // seen has the first images, expired ones too
	for _, rec := range records {
		image := ShownBy(rec, n.group)
		if image == "" {
			image = knownDigests(rec)[0] // that of the top release
		}
		if len(seen) < int(n.keep) {
			seen[image] = true
		}
		switch {
		case kept[image]:
		case last != nil, Expired(rec) && !seen[image]:
			excluded[rec.Tag] = true
		case Expired(rec): // it takes no place of a live image, since a site may lack it
		default:
			kept[image] = true
			if len(kept) == int(n.keep) {
				last = rec
			}
		}
	}
	return last
}
