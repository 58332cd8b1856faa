package promotion

import (
	"slices"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// SplitUnchanged divides the items of a promotion into the items that change something, and the items that all
// groups of the plan already serve. Only one rollout at a time can have a ref, but unchanged items do not
// count for that. So products with a common image do not block each other, and each product can be rolled
// back. file is the request's release file, or nil.
//
// If all groups serve all items, there are three cases:
//
//   - The last rollout that brought any of the images has succeeded. It is returned as previous, and no rollout should
//     start, since a new one would only make it impossible to roll that one back.
//   - The same, but file is another release file. previous is nil, and a rollout starts without changing items, since
//     the rollout is the record of that release.
//   - There is no such rollout, or it has not succeeded. All items count as changing.
func (pl *Planner) SplitUnchanged(
	p *catalogv1.Plan, items []*catalogv1.RolloutItem, file *catalogv1.ReleaseFile,
) (changing, unchanged []*catalogv1.RolloutItem, previous *catalogv1.Rollout) {
	snap := pl.Node.Catalog()
	if snap.Level() < feature.FlexibleRollouts {
		return items, nil, nil
	}

	for _, item := range items {
		// An item also counts as a change if its promotion would newly protect the tag from subscribe.keep
		// (MakesLive).
		if snap.Changes(p, item) || snap.MakesLive(p, item) || isFromBackup(snap, item) {
			changing = append(changing, item)
		} else {
			unchanged = append(unchanged, item)
		}
	}
	if len(changing) > 0 {
		return changing, unchanged, nil
	}

	previous = lastRolloutWith(snap.Rollouts(), items)
	if previous.GetPhase() != catalog.RolloutSucceeded {
		// No rollout has brought the images, or they still have to pass its gates.
		return items, nil, nil
	}
	previousFile := previous.GetRelease()
	isSameFile := previousFile.GetName() == file.GetName() && previousFile.GetSha256() == file.GetSha256()
	if file != nil && !isSameFile {
		return nil, items, nil
	}
	return nil, items, previous
}

// isFromBackup reports whether the image of an item was last chosen before headquarters was restored from a
// backup. A site may then serve a newer image, and keeps that until somebody chooses an image again.
func isFromBackup(snap *catalog.Snapshot, item *catalogv1.RolloutItem) bool {
	rec, _ := snap.Get(destinationRef(item))
	history := recovery.HistoryOf(snap)
	return snap.Recovery() != nil && history.Decided(rec, item.GetTarget().GetDigest()).GetEpoch() != history.Epoch
}

// lastRolloutWith returns the last rollout that brought the image of one of the items, and was not rolled
// back. It returns nil if there is none.
func lastRolloutWith(rollouts []*catalogv1.Rollout, items []*catalogv1.RolloutItem) *catalogv1.Rollout {
	bringsAny := func(own *catalogv1.RolloutItem) bool {
		isSame := func(item *catalogv1.RolloutItem) bool { return sameImage(own, item) }
		return own.GetSupersededBy() == "" && slices.ContainsFunc(items, isSame)
	}

	for _, r := range slices.Backward(rollouts) {
		if catalog.UndoneOf(r) == nil && slices.ContainsFunc(r.GetItems(), bringsAny) {
			return r
		}
	}
	return nil
}
