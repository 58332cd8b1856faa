package catalog

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// This file explains to people what a rollback would do, or why it is refused. It changes nothing.
//
// It uses these terms:
//
//   - A rollout has an "item" for each ref that it changes. Rollout.Unchanged lists its other refs, whose images
//     all groups had already.
//   - RolloutGroup.Before[i] is the digest that a group had for item i before, or "" if it lacked the ref.
//   - A rollout "introduces" an image if one of its groups did not have that image before.
//   - A later rollout "covers" an item if it has taken control of that ref. SupersededBy then has its ID.
//   - A "settled" rollout is final, and can no longer be rolled back.

// HalfWay returns the IDs of the earlier rollouts that a rollback of r would leave half done.
//
// For example, rollout A reached half of the groups and was aborted, and then r replaced its image everywhere.
// After a rollback of r, that half serves A's image again, while the other groups never had it.
func (s *Snapshot) HalfWay(r *catalogv1.Rollout) (ids []string) {
	s.rollouts.Scan(func(earlier *catalogv1.Rollout) bool {
		if earlier.Id != r.GetId() && leavesHalfDone(r, earlier) {
			ids = append(ids, earlier.Id)
		}
		return true
	})
	return ids
}

// leavesHalfDone reports whether a rollback of r would leave an earlier rollout half done.
func leavesHalfDone(r, earlier *catalogv1.Rollout) bool {
	canBeRolledBack := Ended(earlier) && !earlier.Settled && UndoneOf(earlier) == nil
	if !canBeRolledBack || !wasCoveredBy(earlier, r.GetId()) {
		return false
	}

	// A rollout that has succeeded counts as done, unless r has promoted one of its images again.
	isImageOfR := func(it *catalogv1.RolloutItem) bool { return hasImage(r.Items, it) }
	sharesImage := slices.ContainsFunc(earlier.Items, isImageOfR)
	if earlier.Phase == RolloutSucceeded && !sharesImage {
		return false
	}

	// Half done means that some group has the earlier release, and some group of r does not.
	lacksEarlierRelease := func(g *catalogv1.RolloutGroup) bool { return !keepsRelease(groupOf(earlier, g.Group)) }
	return slices.ContainsFunc(earlier.Groups, keepsRelease) && slices.ContainsFunc(r.Groups, lacksEarlierRelease)
}

// wasCoveredBy reports whether the rollout with the given ID covers refs of r, or did so until it was rolled
// back.
func wasCoveredBy(r *catalogv1.Rollout, id string) bool {
	if id == "" {
		return false
	}

	isCovered := func(it *catalogv1.RolloutItem) bool { return it.SupersededBy == id }
	// A step with ReturnedBy records that r got refs back because the covering rollout was rolled back.
	returnedRefs := func(s *catalogv1.RolloutStep) bool { return TypedStep(s).ReturnedBy == id }
	return r.SupersededBy == id || slices.ContainsFunc(r.Items, isCovered) || slices.ContainsFunc(r.Steps, returnedRefs)
}

// WhyFinal describes why a settled rollout, which may be archived, can't be rolled back, and what to do instead.
func (s *Snapshot) WhyFinal(r *catalogv1.Rollout) string { return s.whyFinal(r) }

func (s *state) whyFinal(rollout *catalogv1.Rollout) string {
	if len(rollout.Items) == 0 {
		return s.explainUnchanged(rollout)
	}
	if s.isFinalUpgrade(rollout) {
		return upgradeIsFinal
	}
	undo := s.manualUndoOf(rollout)

	successorID := successorIDOf(rollout)
	successor := s.rollout(successorID)
	canRollBackSuccessor := successor != nil && successor.Phase != RolloutRolledBack && !successor.Settled
	if canRollBackSuccessor {
		if len(undo.toPromote) == 0 {
			return "rollout " + successorID + " took its place: roll that one back"
		}
		return "rollout " + successorID + " took its place: roll that one back, or promote what was shown " +
			"before" + listSuffix(undo.toPromote)
	}

	if !slices.ContainsFunc(rollout.Groups, wasReleasedTo) {
		return "it released nothing"
	}
	rollbackDeadline := rollout.Ended.AsTime().Add(s.holdTime())
	if !s.clock.Before(rollbackDeadline) {
		return fmt.Sprintf("it ended more than %v ago%s", s.holdTime(), undo.advice())
	}
	return "more releases or a push have followed, or it is one of more than " + fmt.Sprint(maxEnded) +
		" that ended" + undo.advice()
}

// successorIDOf returns the ID of the rollout that has replaced r, or "" if there is none. r must have items,
// and must be either settled or covered in all its items.
func successorIDOf(r *catalogv1.Rollout) string {
	if r.SupersededBy != "" || r.Settled {
		return r.SupersededBy
	}
	return r.Items[0].SupersededBy // All items are covered, so the first one can stand for them.
}

// manualUndo describes how a person can undo a rollout without a rollback.
type manualUndo struct {
	// toPromote lists, as "ref@digest", the image that most groups had for each ref before the rollout. Images
	// that were rolled back are left out.
	toPromote []string
	// toRemove lists the refs that the rollout has created, and that nothing else needs.
	toRemove []string
	// needsFixedImage is true if some ref has no image to return to, since all its earlier images were rolled back.
	needsFixedImage bool
}

// advice describes u for the end of a message. It returns "" if there is nothing to advise.
func (u manualUndo) advice() string {
	advice := ""
	if len(u.toPromote) > 0 {
		advice += "; promote what was shown before instead" + listSuffix(u.toPromote)
	}
	if len(u.toRemove) > 0 {
		advice += "; remove what was new with 'fanoutctl unpublish'" + listSuffix(u.toRemove)
	}
	if advice == "" && u.needsFixedImage {
		return "; promote a fixed image instead"
	}
	return advice
}

// manualUndoOf returns how to undo a rollout without a rollback.
func (s *state) manualUndoOf(rollout *catalogv1.Rollout) (undo manualUndo) {
	for i, item := range rollout.Items {
		// Count the groups for each earlier image. The rollout's own image is not an earlier one, although
		// headquarters may have served it since its push.
		groupsByDigest := map[string]int{}
		for _, g := range rollout.Groups {
			if d := g.Before[i]; d != "" && d != item.Target.GetDigest() {
				groupsByDigest[d]++
			}
		}
		hadEarlierImage := len(groupsByDigest) > 0

		wasRolledBack := func(digest string, _ int) bool { return s.lastRollback(digest) != nil }
		maps.DeleteFunc(groupsByDigest, wasRolledBack)

		mostCommon := mostCommonDigest(groupsByDigest)
		switch {
		case mostCommon != "":
			undo.toPromote = append(undo.toPromote, itemRef(item).String()+"@"+mostCommon)
		case hadEarlierImage:
			undo.needsFixedImage = true
		case s.isOnlySource(rollout, i):
			undo.toRemove = append(undo.toRemove, itemRef(item).String())
		}
	}
	return undo
}

// mostCommonDigest returns the digest that most groups have, or "" if the map is empty. Of equally common digests
// it chooses the lowest, so that the result does not depend on the map's order.
func mostCommonDigest(groupsByDigest map[string]int) string {
	mostCommon := ""
	maxGroupCount := 0
	for _, digest := range slices.Sorted(maps.Keys(groupsByDigest)) {
		if n := groupsByDigest[digest]; n > maxGroupCount {
			mostCommon = digest
			maxGroupCount = n
		}
	}
	return mostCommon
}

// lastToIntroduce returns the latest other rollout that introduced one of r's images, or nil if there is none.
// It considers only the rollouts that have ended without a rollback.
func (s *state) lastToIntroduce(r *catalogv1.Rollout) (last *catalogv1.Rollout) {
	s.rollouts.Scan(func(other *catalogv1.Rollout) bool {
		if other.Id == r.Id || !Ended(other) || UndoneOf(other) != nil {
			return true
		}

		isLater := last == nil || other.Started.AsTime().After(last.Started.AsTime())
		if isLater && s.introducesImageOf(other, r) {
			last = other
		}
		return true
	})
	return last
}

// introducesImageOf reports whether the rollout other introduces one of r's images under the same ref, and still
// controls that ref.
func (s *state) introducesImageOf(other, r *catalogv1.Rollout) bool {
	for _, item := range slices.Concat(r.Items, r.Unchanged) {
		otherItem := itemOf(other, itemRef(item))
		if otherItem == nil || s.isCovered(otherItem) {
			continue
		}
		if sameTarget(otherItem.Target, item.Target) && introducesUncovered(other, item.Target.GetDigest()) {
			return true
		}
	}
	return false
}

// explainUnchanged describes why a rollout that changed nothing can't be rolled back, and how to go back
// instead.
func (s *state) explainUnchanged(r *catalogv1.Rollout) string {
	last := s.lastToIntroduce(r)
	if last == nil {
		return unchangedReason.Text
	}
	if !last.Settled {
		return fmt.Sprintf("it changed nothing: all groups had its images before; roll back %s instead", last.Id)
	}
	if undo := s.manualUndoOf(last); len(undo.toPromote) > 0 {
		return fmt.Sprintf("it changed nothing: all groups had its images before; promote what was shown before instead%s",
			listSuffix(undo.toPromote))
	}
	return unchangedReason.Text
}

// isOnlySource reports whether the ref of r's item i exists only because of r, so that no other product needs
// it. Two conditions must hold:
//
//   - Some group lacked the ref before r, and now serves the item's image.
//   - No other rollout has that image under this ref, except for those that were rolled back.
func (s *state) isOnlySource(r *catalogv1.Rollout, i int) bool {
	ref := itemRef(r.Items[i])
	digest := r.Items[i].Target.GetDigest()
	rec, _ := s.get(ref)
	servesNewRef := func(g *catalogv1.RolloutGroup) bool { return g.Before[i] == "" && servedDigest(rec, g.Group) == digest }
	if !slices.ContainsFunc(r.Groups, servesNewRef) {
		return false
	}

	isSameImage := func(it *catalogv1.RolloutItem) bool { return itemRef(it) == ref && it.Target.GetDigest() == digest }
	isNeededByOther := false
	s.rollouts.Scan(func(other *catalogv1.Rollout) bool {
		if other.Id == r.Id || other.Phase == RolloutRolledBack {
			return true
		}
		isNeededByOther = slices.ContainsFunc(slices.Concat(other.Items, other.Unchanged), isSameImage)
		return !isNeededByOther // One such rollout ends the scan.
	})
	return !isNeededByOther
}

// listSuffix returns a colon followed by the first few refs, for the end of a message.
func listSuffix(refs []string) string {
	const limit = 3
	if len(refs) > limit {
		return ": " + strings.Join(refs[:limit], " ") + " …"
	}
	return ": " + strings.Join(refs, " ")
}
