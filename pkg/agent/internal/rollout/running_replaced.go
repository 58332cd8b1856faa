package rollout

import (
	"cmp"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/tagorder"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// To decide whether a release is deployed, a group needs the images that the release replaces, because the
// workloads with those images must move. If the rollout moves an existing tag, that is the tag's previous
// image. If it adds a new tag, the replaced image has to be inferred from the other promoted tags of the
// repository: web:1.5 probably replaces web:1.4.
//
// An item is one ref of a rollout, with its new image. catalog.ShownBy returns the image that a record assigns
// to a group.

// relatedReleases describes the other releases in the repository of a rollout's item.
type relatedReleases struct {
	// earlier are the records of the tags that were promoted before, with the most likely predecessor first.
	earlier []*catalogv1.Record
	// concurrent are the digests that other tags get at the same time. They are separated by spaces, because
	// they become part of a map key, which can't contain a slice.
	concurrent string
	// unfinished are the digests that workloads may still run because earlier rollouts did not succeed,
	// separated by spaces.
	unfinished string
}

// itemKey identifies an item of a rollout.
type itemKey struct{ rollout, repository, tag string }

// related returns the releases that are related to an item of r. It caches the result.
func (p *promotedTags) related(snap *catalog.Snapshot, r *catalogv1.Rollout, it *catalogv1.RolloutItem) relatedReleases {
	p.resetIfStale(snap)
	key := itemKey{r.GetId(), it.GetRepository(), it.GetTag()}
	if _, known := p.items[key]; !known {
		earlier := promotedBefore(snap, r.GetStarted().AsTime(), it)
		unfinished := unfinishedBefore(snap, r, it, earlier)
		p.items[key] = relatedReleases{
			earlier:    earlier,
			concurrent: concurrentDigests(snap, r, it),
			unfinished: strings.Join(unfinished, " "),
		}
	}
	return p.items[key]
}

// replacedIn returns the image that a new tag replaces in a group, or "" for a first release.
func (s relatedReleases) replacedIn(group string) string {
	return firstServedImage(s.earlier, group)
}

// firstServedImage returns the image of the first record that assigns one to the group, or "".
func firstServedImage(records []*catalogv1.Record, group string) string {
	for _, rec := range records {
		if digest := catalog.ShownBy(rec, group); digest != "" {
			return digest
		}
	}
	return ""
}

// Replaced returns a function that returns the digest of the image that an item would replace in a group, if
// its rollout started now. That digest is empty for a first release.
func Replaced(snap *catalog.Snapshot, now time.Time, it *catalogv1.RolloutItem) func(group string) string {
	// The item's own record comes first: if the group already has the tag, its image is the replaced one.
	own, _ := snap.Get(catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()})
	candidates := append([]*catalogv1.Record{own}, promotedBefore(snap, now, it)...)
	return func(group string) string { return firstServedImage(candidates, group) }
}

// promotedBefore returns the records of the other tags in an item's repository that were promoted before
// start. The most likely predecessor of the item's tag comes first: they are sorted by the similarity of their
// names, then by version, and then by time. So 1.5 replaces 1.4 even if 2.0 or 1.3.1 was promoted later, and
// web-7 does not replace api-9.
func promotedBefore(snap *catalog.Snapshot, start time.Time, it *catalogv1.RolloutItem) (earlier []*catalogv1.Record) {
	promotedAt := func(rec *catalogv1.Record) time.Time { return rec.GetLifecycle().GetPromotedAt().AsTime() }
	for rec := range snap.Repository(it.GetRepository()) {
		wasPromoted := rec.GetLifecycle().GetPromotedAt() != nil && promotedAt(rec).Before(start)
		if wasPromoted && rec.GetTag() != it.GetTag() && catalog.IsRelease(rec.GetTag()) {
			earlier = append(earlier, rec)
		}
	}

	slices.SortStableFunc(earlier, func(a, b *catalogv1.Record) int {
		return cmp.Or(comparePredecessors(it.GetTag(), a.GetTag(), b.GetTag()), promotedAt(b).Compare(promotedAt(a)))
	})
	return earlier
}

// comparePredecessors compares a and b as predecessors of tag. The result is negative if a is more likely the
// predecessor. A longer common prefix with tag wins, and then the highest version below that of tag.
func comparePredecessors(tag, a, b string) int {
	// b comes before a in both comparisons, so that the greater value sorts first.
	byPrefix := commonPrefixParts(b, tag) - commonPrefixParts(a, tag)
	byVersion := tagorder.Compare(versionIfBelow(b, tag), versionIfBelow(a, tag))
	return cmp.Or(byPrefix, byVersion)
}

// versionIfBelow returns candidate if it is a lower version than tag, and otherwise "". Only a tag with a dot
// counts as a version, because a tag such as 4711123 may be a commit.
func versionIfBelow(candidate, tag string) string {
	if strings.Contains(candidate, ".") && tagorder.Compare(candidate, tag) < 0 {
		return candidate
	}
	return ""
}

// unfinishedBefore returns the digests that workloads may still run because the rollouts before r did not
// succeed. It takes the rollouts of the item's tag since the last successful one, and returns their images and
// the images that they replaced.
//
// If the tag is new, it also searches the rollouts of the tag's likely predecessors, which are the records in
// earlier.
func unfinishedBefore(
	snap *catalog.Snapshot, r *catalogv1.Rollout, it *catalogv1.RolloutItem, earlier []*catalogv1.Record,
) []string {
	digests, _ := attemptsBefore(snap, r, it.GetRepository(), it.GetTag())
	if !addsNewTag(r, it) {
		return digests
	}

	// Follow the predecessors back to the first one whose rollout did not fail. For example, if the rollout of
	// 1.4 has failed, workloads may run 1.4 or still 1.3 when 1.5 is released.
	for _, rec := range earlier {
		attempts, hasSucceeded := attemptsBefore(snap, r, rec.GetRepository(), rec.GetTag())
		digests = append(digests, attempts...)
		onlyFailed := len(attempts) > 0 && !hasSucceeded
		if onlyFailed {
			continue
		}

		// One result is used for all groups, so the first group of the rollout stands for them.
		firstGroup := r.GetGroups()[0].GetGroup()
		return append(digests, catalog.ShownBy(rec, firstGroup))
	}
	return digests
}

// addsNewTag reports whether r moves an item's tag, and no group had another image under that tag before.
func addsNewTag(r *catalogv1.Rollout, it *catalogv1.RolloutItem) bool {
	index := slices.Index(r.GetItems(), it)
	if index < 0 {
		// The item is one of r.Unchanged, which all groups already had.
		return false
	}
	return previousImage(r, index) == ""
}

// attemptsBefore looks at the rollouts of a tag that started before r, from the newest back to the last successful
// one. For each unsuccessful rollout, it returns the new image and the replaced image, which may be "". hasSucceeded
// is true if it has reached a successful rollout.
func attemptsBefore(
	snap *catalog.Snapshot, r *catalogv1.Rollout, repository, tag string,
) (digests []string, hasSucceeded bool) {
	newestFirst := func(a, b *catalogv1.Rollout) int { return b.GetStarted().AsTime().Compare(a.GetStarted().AsTime()) }
	hasTag := func(x *catalogv1.RolloutItem) bool { return x.GetRepository() == repository && x.GetTag() == tag }

	for _, other := range slices.SortedFunc(slices.Values(snap.Rollouts()), newestFirst) {
		item := slices.IndexFunc(other.GetItems(), hasTag)
		startedBefore := other.GetStarted().AsTime().Before(r.GetStarted().AsTime())
		if item < 0 || !startedBefore {
			continue
		}
		if other.GetPhase() == catalog.RolloutSucceeded {
			return digests, true
		}
		digests = append(digests, other.GetItems()[item].GetTarget().GetDigest(), previousImage(other, item))
	}
	return digests, false
}

// commonPrefixParts returns the number of leading parts that two tags have in common. A part is a word or a
// number that is followed by ".", "-" or "_".
func commonPrefixParts(a, b string) (n int) {
	for i := 0; i < min(len(a), len(b)) && a[i] == b[i]; i++ {
		if strings.IndexByte(".-_", a[i]) >= 0 {
			n++
		}
	}
	return n
}

// concurrentDigests returns the digests that the other tags of an item's repository get at the same time as
// the item, separated by spaces. It searches r itself, and every rollout that had not ended when r started.
func concurrentDigests(snap *catalog.Snapshot, r *catalogv1.Rollout, it *catalogv1.RolloutItem) string {
	var concurrent []string
	for _, other := range snap.Rollouts() {
		endedBefore := catalog.Ended(other) && !other.GetEnded().AsTime().After(r.GetStarted().AsTime())
		if endedBefore {
			continue
		}
		for _, x := range slices.Concat(other.GetItems(), other.GetUnchanged()) {
			if x.GetRepository() == it.GetRepository() && x.GetTag() != it.GetTag() {
				concurrent = append(concurrent, x.GetTarget().GetDigest())
			}
		}
	}
	return strings.Join(concurrent, " ")
}
