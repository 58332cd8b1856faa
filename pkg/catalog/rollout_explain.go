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
// A rollout has an "item" for each ref that it changes, and RolloutGroup.Before[i] is the digest that a group
// had for item i before, or "" if it lacked the ref. A rollout "introduces" an image if one of its groups did
// not have that image before. A later rollout "covers" an item if it has taken control of that ref, and
// SupersededBy then has its ID. A "settled" rollout is final, and can no longer be rolled back.

// HalfWay returns the IDs of the earlier rollouts that a rollback of r would leave half done.
//
// For example, rollout A reached half of the groups and was aborted, and then r replaced its image everywhere.
// After a rollback of r, that half serves A's image again, while the other groups never had it.
//
// An earlier rollout is listed if all of these hold:
//
//   - It has ended, can still be rolled back, and was covered by r.
//   - It did not succeed, or it has an image in common with r.
//   - Some group still has its release, and some group of r does not.
func (s *Snapshot) HalfWay(r *catalogv1.Rollout) (ids []string) {
	s.rollouts.Scan(func(other *catalogv1.Rollout) bool {
		canBeRolledBack := Ended(other) && !other.Settled && UndoneOf(other) == nil
		if other.Id == r.GetId() || !canBeRolledBack || !wasCoveredBy(other, r.GetId()) {
			return true
		}

		isImageOfR := func(it *catalogv1.RolloutItem) bool { return hasImage(r.Items, it) }
		sharesImage := slices.ContainsFunc(other.Items, isImageOfR)
		if other.Phase == RolloutSucceeded && !sharesImage {
			return true
		}

		wasMissed := func(g *catalogv1.RolloutGroup) bool { return !keepsRelease(groupOf(other, g.Group)) }
		if slices.ContainsFunc(other.Groups, keepsRelease) && slices.ContainsFunc(r.Groups, wasMissed) {
			ids = append(ids, other.Id)
		}
		return true
	})
	return ids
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

	// Compose the advice on what to do in place of a rollback.
	before, added, onlyRolledBack := s.servedBefore(rollout)
	advice := ""
	if len(before) > 0 {
		advice += "; promote what was shown before instead" + listSuffix(before)
	}
	if len(added) > 0 {
		advice += "; remove what was new with 'fanoutctl unpublish'" + listSuffix(added)
	}
	if advice == "" && onlyRolledBack {
		advice = "; promote a fixed image instead"
	}

	// The successor is the rollout that has replaced this one. A rollout that is not settled gets here only if
	// all its items are covered.
	successorID := rollout.SupersededBy
	if successorID == "" && !rollout.Settled {
		successorID = rollout.Items[0].SupersededBy
	}
	successor := s.rollout(successorID)
	canRollBackSuccessor := successor != nil && successor.Phase != RolloutRolledBack && !successor.Settled

	switch {
	case canRollBackSuccessor && len(before) == 0:
		return "rollout " + successorID + " took its place: roll that one back"
	case canRollBackSuccessor:
		return "rollout " + successorID + " took its place: roll that one back, or promote what was shown " +
			"before" + listSuffix(before)
	case !slices.ContainsFunc(rollout.Groups, wasReleasedTo):
		return "it released nothing"
	case !s.clock.Before(rollout.Ended.AsTime().Add(s.holdTime())):
		return fmt.Sprintf("it ended more than %v ago%s", s.holdTime(), advice)
	}
	return "more releases or a push have followed, or it is one of more than " + fmt.Sprint(maxEnded) +
		" that ended" + advice
}

// servedBefore describes how to undo a rollout without a rollback:
//
//   - before lists, as "ref@digest", the image that most groups had for each ref before the rollout.
//   - added lists the refs that the rollout has created, and that can be removed.
//   - onlyRolledBack is true if all earlier images of some ref were rolled back. before never lists such an image.
//
// The rollout's own image does not count as an earlier one, although headquarters may have served it since its push.
func (s *state) servedBefore(rollout *catalogv1.Rollout) (before, added []string, onlyRolledBack bool) {
	for i, item := range rollout.Items {
		groupsByDigest := map[string]int{}
		for _, g := range rollout.Groups {
			if d := g.Before[i]; d != "" && d != item.Target.GetDigest() {
				groupsByDigest[d]++
			}
		}
		hadOtherImage := len(groupsByDigest) > 0
		maps.DeleteFunc(groupsByDigest, func(d string, _ int) bool { return s.lastRollback(d) != nil })

		mostCommon := mostCommonDigest(groupsByDigest)
		switch {
		case mostCommon != "":
			before = append(before, itemRef(item).String()+"@"+mostCommon)
		case hadOtherImage:
			onlyRolledBack = true
		case s.isOnlySource(rollout, i):
			added = append(added, itemRef(item).String())
		}
	}
	return before, added, onlyRolledBack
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
		cameFromOther := func(own *catalogv1.RolloutItem) bool {
			it := itemOf(other, itemRef(own))
			if it == nil || s.isCovered(it) {
				return false
			}
			return sameTarget(it.Target, own.Target) && introducesUncovered(other, own.Target.GetDigest())
		}
		if isLater && slices.ContainsFunc(slices.Concat(r.Items, r.Unchanged), cameFromOther) {
			last = other
		}
		return true
	})
	return last
}

// explainUnchanged describes why a rollout that changed nothing can't be rolled back, and how to go back
// instead.
func (s *state) explainUnchanged(r *catalogv1.Rollout) string {
	last := s.lastToIntroduce(r)
	if last != nil && !last.Settled {
		return fmt.Sprintf("it changed nothing: all groups had its images before; roll back %s instead", last.Id)
	}
	if last != nil {
		if before, _, _ := s.servedBefore(last); len(before) > 0 {
			return fmt.Sprintf("it changed nothing: all groups had its images before; promote what was shown before instead%s",
				listSuffix(before))
		}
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
	isOnly := true
	s.rollouts.Scan(func(other *catalogv1.Rollout) bool {
		if other.Id == r.Id || other.Phase == RolloutRolledBack {
			return true
		}
		isOnly = !slices.ContainsFunc(slices.Concat(other.Items, other.Unchanged), isSameImage)
		return isOnly
	})
	return isOnly
}

// listSuffix returns a colon followed by the first few refs, for the end of a message.
func listSuffix(refs []string) string {
	const limit = 3
	if len(refs) > limit {
		return ": " + strings.Join(refs[:limit], " ") + " …"
	}
	return ": " + strings.Join(refs, " ")
}
