package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A promotion can be repeated for the groups that the first rollout left out. People see these rollouts as one
// release, so a rollback of the last rollout rolls back all of them. For example, rollout A brings app/web:2
// to all groups but hq/gd, which was skipped. Rollout B promotes the same image again, and reaches hq/gd. B
// "repeats" A.
//
// The repetitions of a rollout are found through its items, one for each ref. A later rollout "covers" an item
// if it has taken control of that ref, and the item's SupersededBy then has its ID. Rollout.Unchanged lists
// the promoted refs that all groups had already. A "settled" rollout is final, and can no longer be rolled
// back.

// repeats reports whether r repeats an earlier rollout. It must have the same images, and all groups of the
// earlier rollout. In addition, either the earlier rollout has missed a group, or r brings nothing new.
func repeats(r, earlier *catalogv1.Rollout) bool {
	images := slices.Concat(r.Items, r.Unchanged)
	earlierImages := slices.Concat(earlier.Items, earlier.Unchanged)
	isOtherImage := func(it *catalogv1.RolloutItem) bool { return !hasImage(images, it) }
	if len(images) != len(earlierImages) || slices.ContainsFunc(earlierImages, isOtherImage) {
		return false
	}
	isOtherGroup := func(g *catalogv1.RolloutGroup) bool { return !hasGroup(r, g.Group) }
	if slices.ContainsFunc(earlier.Groups, isOtherGroup) {
		return false
	}

	wasMissed := func(g *catalogv1.RolloutGroup) bool { return g.Phase != GroupSucceeded }
	isNew := func(it *catalogv1.RolloutItem) bool { return introducesUncovered(r, it.Target.GetDigest()) }
	return slices.ContainsFunc(earlier.Groups, wasMissed) || !slices.ContainsFunc(r.Items, isNew)
}

// hasImage reports whether one of the items has the same ref and the same image as the given item.
func hasImage(items []*catalogv1.RolloutItem, item *catalogv1.RolloutItem) bool {
	return slices.ContainsFunc(items, func(x *catalogv1.RolloutItem) bool {
		return itemRef(x) == itemRef(item) && sameTarget(x.Target, item.Target)
	})
}

// repeatedBy returns the earlier rollouts that r repeats, and that are therefore rolled back together with r.
// It builds a set, which begins with r alone. A rollout that r repeats joins the set if all of these hold:
//
//   - It has ended, and is not settled.
//   - A rollout of the set covers at least one of its items.
//   - Each other item is covered by a rollout of the set, too, or by a rollout with the same image.
func (s *state) repeatedBy(r *catalogv1.Rollout) (out []*catalogv1.Rollout) {
	rolledBackTogether := map[string]bool{r.Id: true}
	isCoveredWithinSet := func(it *catalogv1.RolloutItem) bool { return rolledBackTogether[s.coveredBy(it)] }
	isCoveredElsewhere := func(it *catalogv1.RolloutItem) bool { return !isCoveredWithinSet(it) && !s.isCoveredBySameImage(it) }

	// Each rollout that joins the set may cover further ones, so search until a pass finds nothing.
	for found := true; found; {
		found = false
		s.rollouts.Scan(func(earlier *catalogv1.Rollout) bool {
			if rolledBackTogether[earlier.Id] || !Ended(earlier) || earlier.Settled {
				return true
			}

			isBelowSet := slices.ContainsFunc(earlier.Items, isCoveredWithinSet) &&
				!slices.ContainsFunc(earlier.Items, isCoveredElsewhere)
			if isBelowSet && repeats(r, earlier) {
				rolledBackTogether[earlier.Id] = true
				found = true
				out = append(out, earlier)
			}
			return true
		})
	}
	return out
}

// isCoveredBySameImage reports whether the rollout that covers an item has the same image.
func (s *state) isCoveredBySameImage(it *catalogv1.RolloutItem) bool {
	return hasImage(s.rollout(it.SupersededBy).GetItems(), it)
}

// anyRepetition reports whether match returns true for any repetition of r. A repetition is a rollout that covers
// and repeats r. The repetitions of a repetition count, too. find returns the rollout that covers an item, or nil
// to ignore the item.
func anyRepetition(
	r *catalogv1.Rollout, find func(*catalogv1.RolloutItem) *catalogv1.Rollout, match func(*catalogv1.Rollout) bool,
) bool {
	// This is a breadth-first search. Covers can form a cycle, because a rollback can hand an image to another
	// rollout out of order: see insertLayers.
	seen := map[string]bool{}
	queue := []*catalogv1.Rollout{r}
	for len(queue) > 0 {
		earlier := queue[0]
		queue = queue[1:]

		for _, it := range earlier.Items {
			later := find(it)
			if later == nil || seen[later.Id] || !repeats(later, earlier) {
				continue
			}
			if match(later) {
				return true
			}
			seen[later.Id] = true
			queue = append(queue, later)
		}
	}
	return false
}

// isBeingRepeated reports whether r has a repetition that is running, or that the new rollout top has just
// superseded.
func (e *edit) isBeingRepeated(r, top *catalogv1.Rollout) bool {
	find := func(it *catalogv1.RolloutItem) *catalogv1.Rollout {
		if it.SupersededBy == top.Id {
			return nil
		}
		return e.readRollout(it.SupersededBy)
	}
	return anyRepetition(r, find, func(by *catalogv1.Rollout) bool { return !Ended(by) || by.SupersededBy == top.Id })
}
