package catalog

import (
	"slices"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A promotion can be repeated for the groups that the first rollout left out. People see these rollouts as one
// release, so a rollback of the last rollout removes the layers of all of them.

// repeats reports whether r repeats an earlier rollout. It must have the same images, and all groups of the
// earlier rollout. In addition, either the earlier rollout has missed a group, or r brings nothing new.
func repeats(r, earlier *catalogv1.Rollout) bool {
	images := slices.Concat(r.Items, r.Unchanged)
	theirs := slices.Concat(earlier.Items, earlier.Unchanged)
	if len(images) != len(theirs) ||
		slices.ContainsFunc(theirs, func(it *catalogv1.RolloutItem) bool { return !hasImage(images, it) }) ||
		slices.ContainsFunc(earlier.Groups, func(g *catalogv1.RolloutGroup) bool { return !hasGroup(r, g.Group) }) {
		return false
	}
	return slices.ContainsFunc(earlier.Groups, func(g *catalogv1.RolloutGroup) bool { return g.Phase != GroupSucceeded }) ||
		!slices.ContainsFunc(r.Items, func(it *catalogv1.RolloutItem) bool { return introducesUncovered(r, it.Target.GetDigest()) })
}

// hasImage reports whether one of the items has the same ref and the same image as the item it.
func hasImage(items []*catalogv1.RolloutItem, it *catalogv1.RolloutItem) bool {
	return slices.ContainsFunc(items, func(x *catalogv1.RolloutItem) bool {
		return itemRef(x) == itemRef(it) && sameTarget(x.Target, it.Target)
	})
}

// repeatedBy returns the earlier rollouts that r repeats, and that are rolled back together with it. They have
// ended and are not settled. Each of their items is covered by a rollout of the same release, or by a rollout
// with the same image.
func (s *state) repeatedBy(r *catalogv1.Rollout) (out []*catalogv1.Rollout) {
	release := map[string]bool{r.Id: true}
	inRelease := func(it *catalogv1.RolloutItem) bool { return release[s.coveredBy(it)] }
	elsewhere := func(it *catalogv1.RolloutItem) bool { return !inRelease(it) && !s.isCoveredBySameImage(it) }
	for found := true; found; {
		found = false
		s.rollouts.Scan(func(x *catalogv1.Rollout) bool {
			if !release[x.Id] && Ended(x) && !x.Settled && slices.ContainsFunc(x.Items, inRelease) &&
				!slices.ContainsFunc(x.Items, elsewhere) && repeats(r, x) {
				release[x.Id] = true
				found = true
				out = append(out, x)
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

// anyRepetition reports whether match returns true for a rollout that covers and repeats r, or in turn for a
// repetition of such a rollout. find returns the rollout that covers an item, or nil to ignore the item.
func anyRepetition(
	r *catalogv1.Rollout, find func(*catalogv1.RolloutItem) *catalogv1.Rollout, match func(*catalogv1.Rollout) bool,
) bool {
	seen := map[string]bool{}
	for todo := []*catalogv1.Rollout{r}; len(todo) > 0; todo = todo[1:] {
		for _, it := range todo[0].Items {
			if by := find(it); by != nil && !seen[by.Id] && repeats(by, todo[0]) {
				if match(by) {
					return true
				}
				seen[by.Id] = true
				todo = append(todo, by)
			}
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
