package rollout

import (
	"slices"

	"google.golang.org/protobuf/proto"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/names/grouppath"
	"github.com/fanout-io/fanout/pkg/agent/internal/model/desired"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// A rollback returns each group to the images that it had when the rollout started. So a group keeps the bad
// image if a push or another rollout had brought it there earlier. The group keeps it only until the record
// changes, so the kept images are derived from the catalog and are not stored.
//
// An item is one ref of a rollout, with its new image. RolloutGroup.Before has the image that a group had for
// each item, and catalog.ShownBy returns the image that the group should serve now.

// WithKept returns r with the images that groups still serve after its rollback: it fills in Rollout.Kept, and
// sets KeepsRelease for those groups. It returns a copy if there is anything to add, and otherwise r itself.
//
// These do not count as kept:
//
//   - a push that waits at headquarters for its promotion
//   - an item that another rollout has taken over
//   - an image that somebody has promoted again since
func WithKept(snap *catalog.Snapshot, r *catalogv1.Rollout) *catalogv1.Rollout {
	if r.GetUndone() == nil {
		return r // It was not rolled back.
	}

	out := r
	for i, it := range r.GetItems() {
		ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
		rec, _ := snap.Get(ref)
		keeping := groupsKeeping(snap, r, i, rec)
		if len(keeping) == 0 || it.GetSupersededBy() != "" || isPromotedAgain(snap, r, it) {
			continue
		}

		if out == r {
			out = proto.CloneOf(r)
		}
		out.Kept = append(out.Kept, &catalogv1.KeptImage{Ref: ref.String(), Earlier: earlierImage(snap, r, i, rec)})
		for _, n := range keeping {
			out.Groups[n].KeepsRelease = true
		}
	}
	return out
}

// groupsKeeping returns the indexes of the groups that had the image of an item before the rollout, and still
// have it. item is the index of the item, and rec is the current record of its ref.
func groupsKeeping(snap *catalog.Snapshot, r *catalogv1.Rollout, item int, rec *catalogv1.Record) (indexes []int) {
	digest := r.GetItems()[item].GetTarget().GetDigest()
	for n, g := range r.GetGroups() {
		path := g.GetGroup()
		if item >= len(g.GetBefore()) || g.GetBefore()[item] != digest || catalog.ShownBy(rec, path) != digest {
			continue
		}

		// groupRelease is the entry of the record that gives this group its image. An entry without a rollout
		// is a push that waits for a promotion, and does not count. Neither does a group that no longer gets
		// the tag.
		groupRelease := desired.ReleaseFor(rec, path)
		view := desired.At(snap, grouppath.Headquarters(path))
		isStagedPush := groupRelease != nil && groupRelease.GetRollout() == ""
		if !isStagedPush && view.IsSubscribedAt(path, rec.GetRepository()) && view.IsSelectedAt(path, catalog.RefOf(rec)) {
			indexes = append(indexes, n)
		}
	}
	return indexes
}

// isPromotedAgain reports whether a rollout that started after r, and was not rolled back, has the same ref
// and image as the item.
func isPromotedAgain(snap *catalog.Snapshot, r *catalogv1.Rollout, it *catalogv1.RolloutItem) bool {
	isSame := func(x *catalogv1.RolloutItem) bool {
		sameRef := x.GetRepository() == it.GetRepository() && x.GetTag() == it.GetTag()
		return sameRef && x.GetTarget().GetDigest() == it.GetTarget().GetDigest()
	}

	return slices.ContainsFunc(snap.Rollouts(), func(later *catalogv1.Rollout) bool {
		isNewerAndKept := later.GetUndone() == nil && later.GetStarted().AsTime().After(r.GetStarted().AsTime())
		return isNewerAndKept && slices.ContainsFunc(slices.Concat(later.GetItems(), later.GetUnchanged()), isSame)
	})
}

// earlierImage returns the digest of a good image that could replace the kept one. That is the image to which
// other groups have returned, or else the tag's last image that was neither rolled back nor purged. It returns
// "" if there is none.
func earlierImage(snap *catalog.Snapshot, r *catalogv1.Rollout, item int, rec *catalogv1.Record) string {
	var candidates []string
	for _, g := range r.GetGroups() {
		candidates = append(candidates, catalog.ShownBy(rec, g.GetGroup()))
	}
	candidates = append(candidates, catalog.TagDigest(rec))
	candidates = append(candidates, rec.GetHistory()...)

	for _, digest := range slices.Compact(candidates) {
		isOther := digest != "" && digest != r.GetItems()[item].GetTarget().GetDigest()
		if isOther && snap.RolledBack(digest) == nil && !snap.Purged(rec.GetRepository(), digest) {
			return digest
		}
	}
	return ""
}
