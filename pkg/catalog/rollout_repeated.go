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
	if !haveSameImages(r, earlier) {
		return false
	}
	for _, g := range earlier.Groups {
		if !hasGroup(r, g.Group) {
			return false
		}
	}

	wasMissed := func(g *catalogv1.RolloutGroup) bool { return g.Phase != GroupSucceeded }
	if slices.ContainsFunc(earlier.Groups, wasMissed) {
		return true
	}
	isNewToSomeGroup := func(it *catalogv1.RolloutItem) bool { return introducesUncovered(r, it.Target.GetDigest()) }
	return !slices.ContainsFunc(r.Items, isNewToSomeGroup)
}

// haveSameImages reports whether two rollouts promote the same images under the same refs. The unchanged refs
// count, too.
func haveSameImages(a, b *catalogv1.Rollout) bool {
	imagesOfA := slices.Concat(a.Items, a.Unchanged)
	imagesOfB := slices.Concat(b.Items, b.Unchanged)
	if len(imagesOfA) != len(imagesOfB) {
		return false
	}
	for _, it := range imagesOfB {
		if !hasImage(imagesOfA, it) {
			return false
		}
	}
	return true
}

// hasImage reports whether one of the items has the same ref and the same image as the given item.
func hasImage(items []*catalogv1.RolloutItem, item *catalogv1.RolloutItem) bool {
	return slices.ContainsFunc(items, func(x *catalogv1.RolloutItem) bool {
		return itemRef(x) == itemRef(item) && sameTarget(x.Target, item.Target)
	})
}

// repeatedBy returns the earlier rollouts that r repeats, and that are therefore rolled back together with r.
func (s *state) repeatedBy(r *catalogv1.Rollout) (repeated []*catalogv1.Rollout) {
	rolledBackTogether := map[string]bool{r.Id: true}

	// Each rollout that joins the set may cover further ones, so search until a pass finds nothing.
	for {
		countBefore := len(repeated)
		s.rollouts.Scan(func(earlier *catalogv1.Rollout) bool {
			if s.canJoinRollback(earlier, rolledBackTogether) && repeats(r, earlier) {
				rolledBackTogether[earlier.Id] = true
				repeated = append(repeated, earlier)
			}
			return true
		})
		if len(repeated) == countBefore {
			return repeated
		}
	}
}

// canJoinRollback reports whether an earlier rollout can be added to a set of rollouts that are rolled back
// together. It must have ended without settling, and the set must cover at least one of its items. A rollout
// outside the set may cover the other items, but only with the same image.
func (s *state) canJoinRollback(earlier *catalogv1.Rollout, set map[string]bool) bool {
	if set[earlier.Id] || !Ended(earlier) || earlier.Settled {
		return false
	}

	isCoveredBySet := false
	for _, it := range earlier.Items {
		if set[s.coveredBy(it)] {
			isCoveredBySet = true
		} else if !s.isCoveredBySameImage(it) {
			return false
		}
	}
	return isCoveredBySet
}

// isCoveredBySameImage reports whether the rollout that covers an item has the same image.
func (s *state) isCoveredBySameImage(it *catalogv1.RolloutItem) bool {
	return hasImage(s.rollout(it.SupersededBy).GetItems(), it)
}

// anyRepetition reports whether match returns true for any repetition of r. A repetition is a rollout that covers
// and repeats r. The repetitions of a repetition count, too. coverOf returns the rollout that covers an item, or
// nil to ignore the item.
func anyRepetition(
	r *catalogv1.Rollout, coverOf func(*catalogv1.RolloutItem) *catalogv1.Rollout, match func(*catalogv1.Rollout) bool,
) bool {
	// This is a breadth-first search. Covers can form a cycle, because a rollback can hand an image to another
	// rollout out of order: see insertLayers.
	seen := map[string]bool{}
	queue := []*catalogv1.Rollout{r}
	for len(queue) > 0 {
		earlier := queue[0]
		queue = queue[1:]

		for _, it := range earlier.Items {
			later := coverOf(it)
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

// isBeingRepeated reports whether r has a repetition that is running, or that was running until newRollout took
// its refs. newRollout is the rollout that is starting now, and does not count as a repetition itself.
func (e *edit) isBeingRepeated(r, newRollout *catalogv1.Rollout) bool {
	coverExceptNew := func(it *catalogv1.RolloutItem) *catalogv1.Rollout {
		if it.SupersededBy == newRollout.Id {
			return nil
		}
		return e.readRollout(it.SupersededBy)
	}
	wasRunning := func(repetition *catalogv1.Rollout) bool {
		return !Ended(repetition) || repetition.SupersededBy == newRollout.Id
	}
	return anyRepetition(r, coverExceptNew, wasRunning)
}
