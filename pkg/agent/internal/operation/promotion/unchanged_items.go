package promotion

import (
	"slices"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// SplitUnchanged divides the items of a promotion into those that change something, and those that all groups
// of the plan already serve. file is the request's release file, or nil.
//
// Only one rollout at a time can have a ref, but an unchanged item does not occupy its ref. So products with a
// common image do not block each other, and each product can be rolled back.
//
// If no item changes anything, the result depends on the last rollout that brought any of the images:
//
//   - There is none, or it has not succeeded. All items count as changing.
//   - It has succeeded, but file is another release file. All items are unchanged and previous is nil, so a
//     rollout starts only to record that release.
//   - It has succeeded, and file is nil or the same. It is returned as previous. No rollout should start, since
//     previous could then no longer be rolled back.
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
	return snap.Recovery() != nil && history.DecisionFor(rec, item.GetTarget().GetDigest()).GetEpoch() != history.Epoch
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
