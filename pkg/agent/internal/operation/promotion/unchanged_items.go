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
// previous is nil unless the promotion only repeats a rollout that has succeeded. It is then that rollout, and
// no new one should start, since previous could then no longer be rolled back.
func (pl *Planner) SplitUnchanged(
	p *catalogv1.Plan, items []*catalogv1.RolloutItem, file *catalogv1.ReleaseFile,
) (changing, unchanged []*catalogv1.RolloutItem, previous *catalogv1.Rollout) {
	snap := pl.Node.Catalog()
	if snap.Level() < feature.FlexibleRollouts {
		return items, nil, nil
	}

	for _, item := range items {
		// Even if no tag moves, MakesLive means a change: the tag becomes protected from subscribe.keep.
		if snap.Changes(p, item) || snap.MakesLive(p, item) || isFromBackup(snap, item) || pl.isTakenBackAnywhere(item) {
			changing = append(changing, item)
		} else {
			unchanged = append(unchanged, item)
		}
	}
	if len(changing) > 0 {
		return changing, unchanged, nil
	}

	// All groups serve all images. The result depends on how they got there.
	previous = lastRolloutWith(snap.Rollouts(), items)
	if previous.GetPhase() != catalog.RolloutSucceeded {
		// No rollout has brought the images, or they still have to pass its gates. So all count as changing.
		return items, nil, nil
	}
	previousFile := previous.GetRelease()
	isSameFile := previousFile.GetName() == file.GetName() && previousFile.GetSha256() == file.GetSha256()
	if file != nil && !isSameFile {
		// Another release has the same images. A rollout starts only to record that release.
		return nil, items, nil
	}
	return nil, items, previous
}

// isFromBackup reports whether the image of an item was last chosen before headquarters was restored from a
// backup. A site may then serve a newer image, and keeps that until somebody chooses an image again.
func isFromBackup(snap *catalog.Snapshot, item *catalogv1.RolloutItem) bool {
	if wasRestored := snap.Recovery() != nil; !wasRestored {
		return false
	}

	// Each restore begins a new epoch of the catalog.
	rec, _ := snap.Get(destinationRef(item))
	history := recovery.HistoryOf(snap)
	lastChoice := history.DecisionFor(rec, item.GetTarget().GetDigest())
	return lastChoice.GetEpoch() != history.Epoch
}

// lastRolloutWith returns the last rollout that brought the image of one of the items, and was not rolled
// back. It returns nil if there is none.
func lastRolloutWith(rollouts []*catalogv1.Rollout, items []*catalogv1.RolloutItem) *catalogv1.Rollout {
	for _, r := range slices.Backward(rollouts) {
		if wasRolledBack := catalog.UndoneOf(r) != nil; wasRolledBack {
			continue
		}
		for _, brought := range r.GetItems() {
			if brought.GetSupersededBy() != "" {
				continue // a later rollout took the ref over
			}
			if slices.ContainsFunc(items, func(item *catalogv1.RolloutItem) bool { return sameImage(brought, item) }) {
				return r
			}
		}
	}
	return nil
}
