package catalog

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// A record has a "base", which is its own image, and a stack of "layers" (Record.Releases, the lowest first).
// Each rollout adds a layer with its image, which names the groups that it has reached. A group serves the top
// layer that names it, or else the base. A rollout "covers" an earlier one if it has put its layer above, and
// so controls the ref.
//
// Sites keep the content of every layer, so the stack must stay small. An ended rollout therefore "settles"
// after some time: it can no longer be rolled back, and its layers are "folded", which means that they are
// merged into the base or into other layers where possible. For example, a rollout of v2 that was meant for
// all groups has succeeded, but skipped hq/gd:
//
//	before folding:  base v1, and a layer v2 that names all groups but hq/gd
//	after folding:   base v2, and a layer v1 that names hq/gd
//
// The first half of this file decides when a rollout settles, and the second half folds its layers.

// SettleAfter is the default time after its end for which a rollout can be rolled back. The group's settings
// can replace it: see [Snapshot.HoldTime]. A rollout may settle earlier if its refs change.
const SettleAfter = DefaultHoldTime

// maxUnsettledBelow is the usual maximum number of layers below a new layer that can still be rolled back.
const maxUnsettledBelow = 2

// SettleDue reports whether a rollout that has not settled ended at least SettleAfter before now, so that it
// can no longer be rolled back. [Snapshot.SettleDue] also considers the settings and the other rollouts.
func SettleDue(r *catalogv1.Rollout, now time.Time) bool {
	return isUnsettledAndEndedBy(r, now.Add(-SettleAfter))
}

// isUnsettledAndEndedBy reports whether a rollout has ended at t or earlier, and has not settled yet.
func isUnsettledAndEndedBy(r *catalogv1.Rollout, t time.Time) bool {
	return Ended(r) && !r.GetSettled() && !t.Before(r.GetEnded().AsTime())
}

// SettleDue reports whether a rollout ended so long before now that it must settle, after which it can no
// longer be rolled back. The next observation of any rollout settles it.
//
// Later rollouts may have repeated r, with the same images for the groups that r missed. All of them are
// rolled back together, so r is not due until its repetitions are.
func (s *Snapshot) SettleDue(r *catalogv1.Rollout, now time.Time) bool { return s.isSettleDue(r, now) }

func (s *state) isSettleDue(r *catalogv1.Rollout, now time.Time) bool {
	if s.isOpenUpgrade(r) {
		return s.isUpgradeDue(now)
	}

	cutoff := now.Add(-s.holdTime())
	if !isUnsettledAndEndedBy(r, cutoff) {
		return false
	}

	// Wait for each unsettled repetition that is running, or that ended after the cutoff.
	unsettledCoverOf := func(it *catalogv1.RolloutItem) *catalogv1.Rollout {
		cover := s.rollout(s.coveredBy(it))
		if cover.GetSettled() {
			return nil
		}
		return cover
	}
	isTooRecent := func(repetition *catalogv1.Rollout) bool { return !isUnsettledAndEndedBy(repetition, cutoff) }
	return !anyRepetition(r, unsettledCoverOf, isTooRecent)
}

// settleOld settles the rollouts that are due by their age, and reports whether there were any. It settles
// none while the leader doubts its clock.
func (e *edit) settleOld() (settledAny bool) {
	if e.machine.timeDoubted {
		return false
	}

	var due []string
	e.machine.rollouts.Scan(func(r *catalogv1.Rollout) bool {
		if e.machine.isSettleDue(r, e.machine.clock) {
			due = append(due, r.Id)
		}
		return true
	})

	for _, id := range due {
		e.settle(id)
		e.noteFinal(id)
	}
	return len(due) > 0
}

// settleAll settles every ended rollout that has a layer in a record.
func (e *edit) settleAll(rec *catalogv1.Record) {
	for _, l := range slices.Clone(rec.GetReleases()) {
		e.settle(l.Rollout)
	}
}

// settleBelow makes room in a record before the new rollout top adds its layer. Each ended rollout with a
// layer in the record either settles, or stays below the new layer, so that it can still be rolled back after
// top.
func (e *edit) settleBelow(rec *catalogv1.Record, top *catalogv1.Rollout) {
	ref := RefOf(rec)
	layers := slices.Clone(rec.GetReleases()) // Settling a rollout changes rec.Releases.
	for i, l := range layers {
		lower := e.readRollout(l.Rollout)
		if lower == nil {
			continue
		}
		isRecent := countRollouts(layers[i+1:]) < maxUnsettledBelow

		switch {
		case lower.SupersededBy == top.Id:
			// top has just ended the lower rollout. That rollout must not settle, since its other refs have reached
			// only some groups.
			continue
		case !hasRoomForUnsettled(rec):
			e.settle(lower.Id)
		case haveNoCommonGroup(lower, top):
			continue // The two rollouts do not affect each other.
		case e.isBeingRepeated(lower, top):
			continue // The lower rollout would be rolled back together with its repetition.
		case isRecent && e.isBelowUnsettled(lower, ref, top):
			continue // Another unsettled rollout covers the lower one already.
		case !isOpenToRollback(lower):
			e.settle(lower.Id)
		case sameTarget(l.Target, itemOf(top, ref).GetTarget()):
			// top brings the same image to more groups.
			e.coverWithoutSettling(lower, ref, top)
		case isRecent && e.allEnded(layers):
			// top is the next release after a recent one.
			e.coverWithoutSettling(lower, ref, top)
		default:
			e.settle(lower.Id)
		}
	}
}

// hasRoomForUnsettled reports whether a record uses at most half of its limits for layers and for referrers.
func hasRoomForUnsettled(rec *catalogv1.Record) bool {
	return len(rec.Releases) <= maxReleases/2 && countReferrers(rec) <= maxReferrers/2
}

// isOpenToRollback reports whether a rollout has ended, and is neither settled nor rolled back.
func isOpenToRollback(r *catalogv1.Rollout) bool {
	return Ended(r) && !r.Settled && r.Phase != RolloutRolledBack
}

// coverWithoutSettling lets top cover the lower rollout at a ref, unless another rollout does so already. Both can
// then be rolled back, one after the other.
func (e *edit) coverWithoutSettling(lower *catalogv1.Rollout, ref Ref, top *catalogv1.Rollout) {
	it := itemOf(e.mutableRollout(lower.Id), ref)
	if it != nil && !e.machine.isCovered(it) {
		e.cover(it, top.Id)
	}
}

// haveNoCommonGroup reports whether two rollouts have no group in common. It returns false if either is for
// all groups.
func haveNoCommonGroup(a, b *catalogv1.Rollout) bool {
	if a.GetPlan().GetAllGroups() || b.GetPlan().GetAllGroups() {
		return false
	}
	isInB := func(g *catalogv1.RolloutGroup) bool { return hasGroup(b, g.Group) }
	return !slices.ContainsFunc(a.GetGroups(), isInB)
}

// isBelowUnsettled reports whether r has ended, and its item for a ref is covered by an unsettled rollout
// other than top.
func (e *edit) isBelowUnsettled(r *catalogv1.Rollout, ref Ref, top *catalogv1.Rollout) bool {
	by := e.readRollout(itemOf(r, ref).GetSupersededBy())
	return Ended(r) && by != nil && by.Id != top.Id && !by.Settled
}

// allEnded reports whether the rollouts of all layers have ended.
func (e *edit) allEnded(layers []*layer) bool {
	for _, l := range layers {
		if r := e.readRollout(l.Rollout); r != nil && !Ended(r) {
			return false
		}
	}
	return true
}

// limitEnded settles the oldest ended rollouts if there are more than maxEnded, and may drop them.
func (e *edit) limitEnded() {
	ended := slices.DeleteFunc(e.endedRollouts(), e.machine.isOpenUpgrade)
	if len(ended) <= maxEnded {
		return
	}

	slices.SortFunc(ended, compareByEnd)
	for i, r := range ended[:len(ended)-maxEnded] {
		e.settle(r.Id)
		e.rules.dropEnded(e, r, len(ended)-i)
	}
}

// endedRollouts returns the ended rollouts in no particular order. The edit's copy of a rollout replaces the
// stored one.
func (e *edit) endedRollouts() (ended []*catalogv1.Rollout) {
	e.machine.rollouts.Scan(func(r *catalogv1.Rollout) bool {
		if _, hasCopy := e.rollouts[r.Id]; !hasCopy && Ended(r) {
			ended = append(ended, r)
		}
		return true
	})
	for _, r := range e.rollouts {
		if Ended(r) {
			ended = append(ended, r)
		}
	}
	return ended
}

// dropEnded is called for r, the oldest ended rollout. ended is the number of ended rollouts, including r. It drops r
// only if there are far too many. Usually the leader archives a rollout before that.
func (currentRules) dropEnded(e *edit, r *catalogv1.Rollout, ended int) {
	if ended > 2*maxEnded {
		e.machine.rememberUndone(r)
		e.dropRollout(r)
	}
}

// settle makes the result of an ended rollout final, and folds its layers. That changes the image of no group
// in its plan. It does nothing if the rollout does not exist, is running, or has settled already.
func (e *edit) settle(id string) {
	if r := e.readRollout(id); r == nil || r.Settled || !Ended(r) {
		return
	}

	r := e.reviseRollout(id)
	r.Settled = true
	for _, it := range r.Items {
		if rec := e.mutableRecord(itemRef(it)); rec != nil {
			e.fold(rec, r)
		}
	}
}

// isForAllGroups reports whether a rollout is also meant for the groups that join later. It is not if its plan
// reaches only headquarters, and a policy requires an approval before the other groups get the images.
func (currentRules) isForAllGroups(s *state, r *catalogv1.Rollout) bool {
	return r.GetPlan().GetAllGroups() && s.withholds(r.Plan, r.Items) == nil
}

// fold simplifies a record's stack of layers after a rollout has settled. It removes the images to which no
// group can return any more. If the rollout has succeeded and is meant for all groups, its image becomes the
// base.
func (e *edit) fold(rec *catalogv1.Record, rollout *catalogv1.Rollout) {
	ownIndex := layerIndex(rec, rollout.Id)
	if ownIndex < 0 {
		return
	}
	own := rec.Releases[ownIndex]
	firstFoldable, firstAfterBase := e.foldBoundaries(rec.Releases[:ownIndex], RefOf(rec))
	// These are copies of the lists, since changeBase may insert a layer into rec.Releases.
	keptApart := slices.Clone(rec.Releases[:firstFoldable])
	foldable := slices.Clone(rec.Releases[firstFoldable:ownIndex])

	removeHiddenGroups(foldable, own)

	if e.becomesBase(rec, rollout, own) {
		// The new base replaces the older layers for good, so no rollback can expose them to its groups again.
		for _, l := range keptApart {
			l.Groups = without(l.Groups, own.Groups)
		}
		e.markReplaced(RefOf(rec), keptApart, rollout.Id)
		e.changeBase(rec, rollout, ownIndex, firstAfterBase)
	}

	mergeSameImage(foldable, own)
	e.removeUselessLayers(rec)
	e.updateBefore(rec)
}

// removeHiddenGroups removes a group from each foldable layer if a higher layer hides it, by naming that group,
// too. own is the layer directly above the foldable ones.
func removeHiddenGroups(foldable []*layer, own *layer) {
	for i, l := range foldable {
		for _, higher := range foldable[i+1:] {
			l.Groups = without(l.Groups, higher.Groups)
		}
		l.Groups = without(l.Groups, own.Groups)
	}
}

// becomesBase reports whether the image of a settled rollout becomes the base. own is the rollout's layer.
func (e *edit) becomesBase(rec *catalogv1.Record, rollout *catalogv1.Rollout, own *layer) bool {
	if rollout.Phase != RolloutSucceeded || !e.rules.isForAllGroups(&e.machine.state, rollout) {
		return false
	}
	if e.machine.isReplaced(itemOf(rollout, RefOf(rec))) {
		return false // A later image has become the base already.
	}
	// If the rollout left out groups, the record needs room for a layer with the old base.
	return namesAllGroups(own, rollout) || e.rules.canLeaveOut(rec, own)
}

// namesAllGroups reports whether the layer of a rollout names all groups of that rollout.
func namesAllGroups(own *layer, rollout *catalogv1.Rollout) bool {
	return len(own.Groups) == len(rollout.Groups)
}

// changeBase makes the image of a rollout the base. ownIndex is the index of the rollout's layer. The groups that
// the rollout left out keep the old base in a new layer, which is inserted at firstAfterBase.
func (e *edit) changeBase(rec *catalogv1.Record, rollout *catalogv1.Rollout, ownIndex, firstAfterBase int) {
	own := rec.Releases[ownIndex]
	if namesAllGroups(own, rollout) {
		own.Groups = nil // removeUselessLayers drops a layer without groups.
	} else {
		oldBase := e.layerForLeftOut(rec, rollout, ownIndex, firstAfterBase)
		if len(oldBase.Groups) > 0 {
			rec.Releases = slices.Insert(rec.Releases, firstAfterBase, oldBase)
		}
	}
	e.notePromotionForAll(rec)
	rebase(rec, own)
}

// mergeSameImage moves the groups and the referrers of the foldable layers that have the image of own into own.
// It does nothing if own names no group.
func mergeSameImage(foldable []*layer, own *layer) {
	for _, l := range foldable {
		if sameTarget(l.Target, own.Target) && len(own.Groups) > 0 {
			own.Groups = mergeSorted(own.Groups, l.Groups)
			own.Referrers = uniteDescriptors(own.Referrers, l.Referrers)
			l.Groups = nil
		}
	}
}

// foldBoundaries returns two indexes into lower, the layers of a ref below a rollout that has just settled:
//
//   - firstFoldable is the index after the highest unsettled layer. The layers before it must stay apart, since
//     each of them can be rolled back, or would be exposed by such a rollback.
//   - firstAfterBase is the index after the highest unsettled layer that the present base has replaced. The layers
//     before it are older than the base.
func (e *edit) foldBoundaries(lower []*layer, ref Ref) (firstFoldable, firstAfterBase int) {
	for i, l := range lower {
		if !e.rules.isUnsettled(e, l) {
			continue
		}
		firstFoldable = i + 1
		if e.isOlderThanBase(l, ref) {
			firstAfterBase = i + 1
		}
	}
	return firstFoldable, firstAfterBase
}

// canLeaveOut reports whether a record has enough room to make the layer l its base, although some groups must
// keep the old base in a further layer.
func (currentRules) canLeaveOut(rec *catalogv1.Record, l *layer) bool {
	return len(rec.Releases)+2 <= maxReleases && countReferrers(rec)+len(l.Referrers) <= maxReferrers
}

// layerForLeftOut returns a layer that keeps the old base for the groups that r left out. Without it, these
// groups would get the new base. ownIndex is the index of r's layer, and the layers before firstAfterBase are
// older than the base.
func (e *edit) layerForLeftOut(rec *catalogv1.Record, r *catalogv1.Rollout, ownIndex, firstAfterBase int) *layer {
	oldBase := &layer{Rollout: r.Id, Traceparent: rec.Traceparent}
	if !rec.Deleted {
		oldBase.Target = rec.Target
		oldBase.Referrers = rec.Referrers
	}

	// A group needs no new layer if a layer that stays names it. An unsettled layer that is newer than the base does
	// not count, since its rollback would return the group to the old base.
	permanentLayers := slices.Clone(rec.Releases[:firstAfterBase])
	for _, l := range rec.Releases[firstAfterBase : ownIndex+1] {
		if !e.rules.isUnsettled(e, l) {
			permanentLayers = append(permanentLayers, l)
		}
	}

	for _, g := range r.Groups {
		if !anyNames(permanentLayers, g.Group) {
			oldBase.Groups = append(oldBase.Groups, g.Group)
		}
	}
	slices.Sort(oldBase.Groups)
	return oldBase
}

// rebase makes a layer's image the base. A layer without an image stands for a ref that does not exist, and
// gives a deleted base.
func rebase(rec *catalogv1.Record, l *layer) {
	switch {
	case l.Target == nil:
		rec.Deleted = true
	case !rec.Deleted && sameTarget(rec.Target, l.Target):
		rec.Referrers = uniteDescriptors(rec.Referrers, l.Referrers)
	default:
		rec.Target = l.Target
		rec.Referrers = l.Referrers
		rec.Deleted = false
	}
}

// removeUselessLayers removes the layers that have no effect and never will. These are the layers that name no
// group, and the layers that have the image of the base and hide no other layer.
func (e *edit) removeUselessLayers(rec *catalogv1.Record) {
	for i := 0; i < len(rec.Releases); {
		l := rec.Releases[i]
		switch {
		case e.canStillChange(l):
			i++
		case len(l.Groups) == 0:
			rec.Releases = slices.Delete(rec.Releases, i, i+1)
		case e.marksRelease(rec, l):
			// The layer is the only evidence that the tag was promoted for its groups.
			i++
		case e.rules.isTopOfSeveral(rec, i):
			i++
		case l.Target.GetDigest() == TagDigest(rec) && !e.mayHide(rec, i):
			// The layer has the image of the base, so the base takes over its referrers.
			rec.Referrers = uniteDescriptors(rec.Referrers, l.Referrers)
			rec.Releases = slices.Delete(rec.Releases, i, i+1)
		default:
			i++
		}
	}
}

// canStillChange reports whether a layer's rollout can still change it: the rollout is running, or it can be rolled
// back in a group that the layer names.
func (e *edit) canStillChange(l *layer) bool {
	r := e.readRollout(l.Rollout)
	if r == nil {
		return false
	}
	canBeRolledBack := !r.Settled && len(l.Groups) > 0
	return !Ended(r) || canBeRolledBack
}

// isTopOfSeveral reports whether layer i is the top layer, and has other layers below it. Agents report the
// top layer as the newest release, so it must stay as long as older layers do.
func (currentRules) isTopOfSeveral(rec *catalogv1.Record, i int) bool {
	return i > 0 && i == len(rec.Releases)-1
}

// mayHide reports whether layer i hides a lower layer from some group, or may do so later. It hides a lower
// layer now if both name the same group. It may do so later if the lower layer is unsettled, and the base has
// not replaced it.
func (e *edit) mayHide(rec *catalogv1.Record, i int) bool {
	for _, lower := range rec.Releases[:i] {
		if overlaps(lower.Groups, rec.Releases[i].Groups) {
			return true
		}
		if e.rules.isUnsettled(e, lower) && !e.isOlderThanBase(lower, RefOf(rec)) {
			return true
		}
	}
	return false
}

// isOlderThanBase reports whether the base of a ref has replaced an unsettled layer. That happens when the image
// of a later rollout becomes the base.
func (e *edit) isOlderThanBase(l *layer, ref Ref) bool {
	return e.machine.isReplaced(itemOf(e.readRollout(l.Rollout), ref))
}
