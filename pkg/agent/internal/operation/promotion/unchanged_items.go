package promotion

import (
	"slices"

	"github.com/fanout-io/fanout/internal/feature"
	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// SplitUnchanged divides the items of a promotion into the items that change something, and the items that all
// groups of the plan already serve. The rollout does not occupy the refs of unchanged items. So products with
// a common image do not block each other, and each product can be rolled back.
//
// If nothing changes, previous is the last rollout that brought any of the images, and no rollout should
// start. A new rollout would only make it impossible to roll that one back. But a different release file
// always starts a rollout, even without items, since the rollout is the record of that release.
func (pl *Planner) SplitUnchanged(
	p *catalogv1.Plan, items []*catalogv1.RolloutItem, file *catalogv1.ReleaseFile,
) (changing, unchanged []*catalogv1.RolloutItem, previous *catalogv1.Rollout) {
	snap := pl.Node.Catalog()
	if snap.Level() < feature.FlexibleRollouts {
		return items, nil, nil
	}

	for _, item := range items {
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
	released := previous.GetRelease()
	isSameFile := released.GetName() == file.GetName() && released.GetSha256() == file.GetSha256()
	if file != nil && !isSameFile {
		return nil, items, nil
	}
	return nil, items, previous
}

// isFromBackup reports whether the image of an item was last chosen before headquarters was restored from a
// backup. A site may then serve a newer image, and keeps that until somebody chooses an image again.
func isFromBackup(snap *catalog.Snapshot, item *catalogv1.RolloutItem) bool {
	rec, _ := snap.Get(refOfItem(item))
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
