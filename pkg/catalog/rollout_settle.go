package catalog

import (
	"slices"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
)

// Sites keep the content of every layer, so a stack must stay small. An ended rollout therefore settles: it can no
// longer be rolled back, and its layers are folded. The first half of this file says when, the second half how.

// SettleAfter is how long after its end a rollout can be rolled back, unless its refs change before, or
// the settings have another time: see Snapshot.HoldTime.
const SettleAfter = DefaultHoldTime

// maxUnsettledBelow is how many layers below a new one can still be rolled back.
const maxUnsettledBelow = 2

// SettleDue reports whether a rollout ended so long before a time that it can no longer be rolled back. See also
// Snapshot.SettleDue.
func SettleDue(r *catalogv1.Rollout, now time.Time) bool {
	return endedBefore(r, now.Add(-SettleAfter))
}

// endedBefore reports whether a rollout that has not settled ended at a time or earlier.
func endedBefore(r *catalogv1.Rollout, t time.Time) bool {
	return Ended(r) && !r.GetSettled() && !t.Before(r.GetEnded().AsTime())
}

// SettleDue reports whether a rollout can no longer be rolled back at a time. The next observation of any rollout
// then settles it. A rollout that was repeated waits for its last repetition, because they go back together.
func (s *Snapshot) SettleDue(r *catalogv1.Rollout, now time.Time) bool { return s.settleDue(r, now) }

func (s *state) settleDue(r *catalogv1.Rollout, now time.Time) bool {
	find := func(it *catalogv1.RolloutItem) *catalogv1.Rollout {
		if by := s.rollout(s.coveredBy(it)); !by.GetSettled() {
			return by
		}
		return nil
	}
	due := now.Add(-s.holdTime())
	return endedBefore(r, due) && !anyRepetition(r, find, func(by *catalogv1.Rollout) bool { return !endedBefore(by, due) })
}

// settleOld settles the rollouts that ended long ago, and reports whether there were any.
func (e *edit) settleOld() bool {
	var due []string
	e.machine.rollouts.Scan(func(r *catalogv1.Rollout) bool {
		if !e.machine.timeDoubted && e.machine.settleDue(r, e.machine.clock) {
			due = append(due, r.Id)
		}
		return true
	})
	for _, id := range due {
		e.settle(id)
	}
	return len(due) > 0
}

// settleAll settles every ended rollout that has a layer in a record.
func (e *edit) settleAll(rec *catalogv1.Record) {
	for _, l := range slices.Clone(rec.GetReleases()) {
		e.settle(l.Rollout)
	}
}

// settleBelow makes room in a record before a new rollout adds its layer. The ended rollouts there either settle
// or stay below the new one, so that they can be rolled back after it.
func (e *edit) settleBelow(rec *catalogv1.Record, top *catalogv1.Rollout) {
	layers := slices.Clone(rec.GetReleases())
	for i, l := range layers {
		r := e.readRollout(l.Rollout)
		if r == nil {
			continue
		}
		ref := RefOf(rec)
		room := len(rec.Releases) <= maxReleases/2 && countReferrers(rec) <= maxReferrers/2
		recent := countRollouts(layers[i+1:]) < maxUnsettledBelow
		sameImage := sameTarget(l.Target, itemOf(top, ref).GetTarget()) // top brings it to more groups
		switch {
		case r.SupersededBy == top.Id: // top has just ended it, and its other refs are halfway
		case !room:
			e.settle(r.Id)
		case haveNoCommonGroup(r, top), e.isBeingRepeated(r, top), recent && e.isBelowUnsettled(r, ref, top):
		case !r.Settled && Ended(r) && r.Phase != RolloutRolledBack && (sameImage || recent && e.allEnded(layers)):
			if it := itemOf(e.mutableRollout(r.Id), ref); it != nil && !e.machine.isCovered(it) {
				e.cover(it, top.Id)
			}
		default:
			e.settle(r.Id)
		}
	}
}

// haveNoCommonGroup reports whether two rollouts have no group in common.
func haveNoCommonGroup(a, b *catalogv1.Rollout) bool {
	return !a.GetPlan().GetAllGroups() && !b.GetPlan().GetAllGroups() &&
		!slices.ContainsFunc(a.GetGroups(), func(g *catalogv1.RolloutGroup) bool { return hasGroup(b, g.Group) })
}

// isBelowUnsettled reports whether an ended rollout's ref is covered by an unsettled rollout other than top.
func (e *edit) isBelowUnsettled(r *catalogv1.Rollout, ref Ref, top *catalogv1.Rollout) bool {
	by := e.readRollout(itemOf(r, ref).GetSupersededBy())
	return Ended(r) && by != nil && by.Id != top.Id && !by.Settled
}

// allEnded reports whether the rollouts of all layers have ended.
func (e *edit) allEnded(layers []*layer) bool {
	return !slices.ContainsFunc(layers, func(l *layer) bool {
		r := e.readRollout(l.Rollout)
		return r != nil && !Ended(r)
	})
}

// limitEnded settles the oldest ended rollouts if there are more than maxEnded.
func (e *edit) limitEnded() {
	var ended []*catalogv1.Rollout
	note := func(r *catalogv1.Rollout) {
		if Ended(r) {
			ended = append(ended, r)
		}
	}
	e.machine.rollouts.Scan(func(r *catalogv1.Rollout) bool {
		if _, touched := e.rollouts[r.Id]; !touched {
			note(r)
		}
		return true
	})
	for _, r := range e.rollouts {
		note(r)
	}
	if len(ended) <= maxEnded {
		return
	}
	slices.SortFunc(ended, compareByEnd)
	for i, r := range ended[:len(ended)-maxEnded] {
		e.settle(r.Id)
		e.rules.dropEnded(e, r, len(ended)-i)
	}
}

// dropEnded drops the oldest of some ended rollouts only if there are far too many. Usually the root archives it.
func (currentRules) dropEnded(e *edit, r *catalogv1.Rollout, ended int) {
	if ended > 2*maxEnded {
		e.machine.rememberUndone(r)
		e.dropRollout(r)
	}
}

// settle makes the result of an ended rollout final. No group of its plan gets another image by that.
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

// isForAllGroups reports whether a rollout is also meant for the groups that join later.
func (currentRules) isForAllGroups(s *state, r *catalogv1.Rollout) bool {
	return r.GetPlan().GetAllGroups() && s.withholds(r.Plan, r.Items) == nil
}

// fold removes from a record what no group can return to, now that a rollout has settled. If the rollout
// succeeded and is meant for all groups, its image becomes the base.
func (e *edit) fold(rec *catalogv1.Record, r *catalogv1.Rollout) {
	i := layerIndex(rec, r.Id)
	if i < 0 {
		return
	}
	own, ref := rec.Releases[i], RefOf(rec)
	// Layers from free on can be folded. Those before it are unsettled, or a rollback can uncover them. Layers
	// before stale are older than the base.
	free, stale := 0, 0
	for j, l := range rec.Releases[:i] {
		if e.rules.isUnsettled(e, l) {
			free = j + 1
			if e.machine.isReplaced(itemOf(e.readRollout(l.Rollout), ref)) {
				stale = free
			}
		}
	}
	complete := len(own.Groups) == len(r.Groups)
	toBase := r.Phase == RolloutSucceeded && e.rules.isForAllGroups(&e.machine.state, r) && !e.machine.isReplaced(itemOf(r, ref)) &&
		(complete || e.rules.canLeaveOut(rec, own))

	for j, l := range rec.Releases[:i] { // a layer no longer names the groups from which it is hidden for good
		for _, higher := range rec.Releases[j+1 : i+1] {
			if j >= free || higher == own && toBase {
				l.Groups = without(l.Groups, higher.Groups)
			}
		}
	}
	if toBase {
		e.markReplaced(ref, rec.Releases[:free], r.Id)
		if complete {
			own.Groups = nil
		} else if left := e.layerForLeftOut(rec, r, i, stale); len(left.Groups) > 0 {
			rec.Releases = slices.Insert(rec.Releases, stale, left)
			free++
			i++
		}
		e.notePromotionForAll(rec)
		rebase(rec, own)
	}
	for _, l := range rec.Releases[free:i] { // layers with the same image become one
		if sameTarget(l.Target, own.Target) && len(own.Groups) > 0 {
			own.Groups = mergeSorted(own.Groups, l.Groups)
			own.Referrers = uniteDescriptors(own.Referrers, l.Referrers)
			l.Groups = nil
		}
	}
	e.removeUselessLayers(rec)
	e.updateBefore(rec)
}

// canLeaveOut reports whether a record has room to make a layer the base although some groups must keep the old one.
func (currentRules) canLeaveOut(rec *catalogv1.Record, l *layer) bool {
	return len(rec.Releases)+2 <= maxReleases && countReferrers(rec)+len(l.Referrers) <= maxReferrers
}

// layerForLeftOut returns a layer with the old base, for the groups that the rollout of layer i left out. It omits groups
// that have a layer which stays.
func (e *edit) layerForLeftOut(rec *catalogv1.Record, r *catalogv1.Rollout, i, stale int) *layer {
	left := &layer{Rollout: r.Id, Traceparent: rec.Traceparent}
	if !rec.Deleted {
		left.Target = rec.Target
		left.Referrers = rec.Referrers
	}
	stay := slices.Clone(rec.Releases[:stale])
	for _, l := range rec.Releases[stale : i+1] {
		if !e.rules.isUnsettled(e, l) { // otherwise its groups may return to the old base
			stay = append(stay, l)
		}
	}
	for _, g := range r.Groups {
		if !anyNames(stay, g.Group) {
			left.Groups = append(left.Groups, g.Group)
		}
	}
	slices.Sort(left.Groups)
	return left
}

// rebase makes a layer's image the base.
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

// removeUselessLayers removes the layers that have no effect and never will: those that name no group, and those that have the
// image of the base and hide no other layer.
func (e *edit) removeUselessLayers(rec *catalogv1.Record) {
	for i := 0; i < len(rec.Releases); {
		l := rec.Releases[i]
		switch r := e.readRollout(l.Rollout); {
		case r != nil && !(Ended(r) && (r.Settled || len(l.Groups) == 0)): // its rollout can still change it
			i++
		case len(l.Groups) == 0:
			rec.Releases = slices.Delete(rec.Releases, i, i+1)
		case e.marksRelease(rec, l):
			i++
		case l.Target.GetDigest() == TagDigest(rec) && !e.rules.isTopOfSeveral(rec, i) && !e.mayHide(rec, i):
			rec.Referrers = uniteDescriptors(rec.Referrers, l.Referrers)
			rec.Releases = slices.Delete(rec.Releases, i, i+1)
		default:
			i++
		}
	}
}

// isTopOfSeveral reports whether layer i is the top one of several. Agents report the top layer as the newest release,
// so it stays while older ones do.
func (currentRules) isTopOfSeveral(rec *catalogv1.Record, i int) bool {
	return i > 0 && i == len(rec.Releases)-1
}

// mayHide reports whether layer i hides a lower layer from some group, or can do so later.
func (e *edit) mayHide(rec *catalogv1.Record, i int) bool {
	return slices.ContainsFunc(rec.Releases[:i], func(l *layer) bool {
		return overlaps(l.Groups, rec.Releases[i].Groups) ||
			e.rules.isUnsettled(e, l) && !e.machine.isReplaced(itemOf(e.readRollout(l.Rollout), RefOf(rec)))
	})
}
