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

	var kept []*catalogv1.KeptImage
	var allKeeping []int // indexes into r.Groups
	for i, it := range r.GetItems() {
		ref := catalog.Ref{Repository: it.GetRepository(), Tag: it.GetTag()}
		rec, _ := snap.Get(ref)
		keeping := groupsKeeping(snap, r, i, rec)
		if len(keeping) == 0 || it.GetSupersededBy() != "" || isPromotedAgain(snap, r, it) {
			continue
		}
		kept = append(kept, &catalogv1.KeptImage{Ref: ref.String(), Earlier: earlierImage(snap, r, i, rec)})
		allKeeping = append(allKeeping, keeping...)
	}
	if len(kept) == 0 {
		return r
	}

	out := proto.CloneOf(r)
	out.Kept = append(out.Kept, kept...)
	for _, n := range allKeeping {
		out.Groups[n].KeepsRelease = true
	}
	return out
}

// groupsKeeping returns the indexes of the groups that had the image of an item before the rollout, and still
// have it. item is the index of the item, and rec is the current record of its ref.
func groupsKeeping(snap *catalog.Snapshot, r *catalogv1.Rollout, item int, rec *catalogv1.Record) (indexes []int) {
	digest := r.GetItems()[item].GetTarget().GetDigest()
	for n, g := range r.GetGroups() {
		path := g.GetGroup()
		hadImage := item < len(g.GetBefore()) && g.GetBefore()[item] == digest
		if !hadImage || catalog.ShownBy(rec, path) != digest {
			continue
		}
		if !isWaitingPush(rec, path) && stillGetsTag(snap, rec, path) {
			indexes = append(indexes, n)
		}
	}
	return indexes
}

// isWaitingPush reports whether a group has its image from a push that waits for a promotion. The record then
// gives the group that image in an entry without a rollout.
func isWaitingPush(rec *catalogv1.Record, group string) bool {
	entry := desired.ReleaseFor(rec, group)
	return entry != nil && entry.GetRollout() == ""
}

// stillGetsTag reports whether a group subscribes to the repository of a record, and selects its tag.
func stillGetsTag(snap *catalog.Snapshot, rec *catalogv1.Record, group string) bool {
	view := desired.At(snap, grouppath.Headquarters(group))
	return view.IsSubscribedAt(group, rec.GetRepository()) && view.IsSelectedAt(group, catalog.RefOf(rec))
}

// isPromotedAgain reports whether a rollout that started after r, and was not rolled back, has the same ref
// and image as the item.
func isPromotedAgain(snap *catalog.Snapshot, r *catalogv1.Rollout, it *catalogv1.RolloutItem) bool {
	isSame := func(x *catalogv1.RolloutItem) bool {
		sameRef := x.GetRepository() == it.GetRepository() && x.GetTag() == it.GetTag()
		return sameRef && x.GetTarget().GetDigest() == it.GetTarget().GetDigest()
	}

	for _, other := range snap.Rollouts() {
		isLater := other.GetStarted().AsTime().After(r.GetStarted().AsTime())
		isRolledBack := other.GetUndone() != nil
		if !isLater || isRolledBack {
			continue
		}
		// Unchanged has the promoted refs whose images all groups already served.
		if slices.ContainsFunc(slices.Concat(other.GetItems(), other.GetUnchanged()), isSame) {
			return true
		}
	}
	return false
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
