package catalog

import (
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/rules/running"
	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// A rollout has an "item" for each of its refs, and a "layer" in the record of that ref: the new image, and
// the groups that should serve it. A group serves the top layer that names it, or else the "base", the
// record's own image. When a rollout puts its layer above the layer of another rollout, it "covers" that
// rollout's item, and RolloutItem.SupersededBy has its ID.
//
// For example, rollout A is moving app/web and app/api when the hotfix B takes over app/web. B then covers
// that item of A, and A may continue with app/api. If B is rolled back, A can regain app/web.
//
// The layers alone decide which image a group serves. The cover decides which rollout controls the ref. A
// covered item is not observed and does not block a push, and a rollout can't be rolled back if all its items
// are covered. A cover has one of three kinds:
//
//   - takeover: the covered rollout was still running.
//   - follow-up: the covered rollout had ended.
//   - shared: the covered rollout was rolled back, but the covering one needs the same image.
//
// This file has the code that begins and ends covers. It calls the covering rollout "top". A rollout is
// "settled" once it is final and can no longer be rolled back. "The model of rollouts" in DESIGN.md has more.

// These are the values of StartRollout.others. They decide what happens to the remaining refs of a running
// rollout when a new rollout takes over some of its refs. If the field is empty, the running rollout is
// aborted.
const (
	OthersFinish   = "finish"
	OthersRollback = "rollback"
)

// coveredBy returns the ID of the rollout that covers an item, or "" if none does. Like the other methods of
// currentRules, it is the rule of the latest feature level, which the rules of older levels override.
func (currentRules) coveredBy(it *catalogv1.RolloutItem) string { return it.GetSupersededBy() }

func (s *state) coveredBy(it *catalogv1.RolloutItem) string { return s.groupRules().coveredBy(it) }

// isCovered reports whether a later rollout covers an item.
func (s *state) isCovered(it *catalogv1.RolloutItem) bool { return s.coveredBy(it) != "" }

// isReplaced reports whether the layer that covered an item has become the base of the record. Such a cover
// never ends.
func (s *state) isReplaced(it *catalogv1.RolloutItem) bool { return s.isCovered(it) && it.Replaced }

// mayBeUncovered reports whether an item is covered, and the cover can still end.
func (s *state) mayBeUncovered(it *catalogv1.RolloutItem) bool {
	return s.isCovered(it) && !it.Replaced
}

// allCovered reports whether all items of a rollout are covered, so that it controls none of its refs.
func (s *state) allCovered(r *catalogv1.Rollout) bool {
	for _, it := range r.Items {
		if !s.isCovered(it) {
			return false
		}
	}
	return true
}

// cover records that an item is covered by the rollout whose ID is topID. With noRollout, it ends the cover. A new
// cover is a follow-up, unless the caller sets another kind afterwards. A cover that passes to another rollout keeps
// its kind.
func (e *edit) cover(it *catalogv1.RolloutItem, topID string) {
	switch {
	case topID == noRollout:
		e.rules.setCover(it, nil)
	case it.SupersededBy == "": // The cover is new.
		e.rules.setCover(it, &catalogv1.Cover{Kind: catalogv1.Cover_KIND_FOLLOW_UP})
	}
	it.SupersededBy = topID
}

// setCover stores why an item is covered.
func (currentRules) setCover(it *catalogv1.RolloutItem, why *catalogv1.Cover) { it.Cover = why }

// isFollowUp reports whether an item is covered because another rollout changed its ref after the item's own
// rollout had ended.
func (currentRules) isFollowUp(_ *catalogv1.Rollout, it *catalogv1.RolloutItem) bool {
	return it.Cover.GetKind() == catalogv1.Cover_KIND_FOLLOW_UP
}

// TakenOver returns the ID of the rollout that took over an item's ref while r was running, and when it did.
// If the item is covered for another reason, it returns the ID of the covering rollout and the zero time.
func TakenOver(r *catalogv1.Rollout, it *catalogv1.RolloutItem) (by string, at time.Time) {
	if c := coverOf(r, it); c.GetKind() == catalogv1.Cover_KIND_TAKEOVER {
		return c.TakenBy, c.TakenAt.AsTime()
	}
	return it.GetSupersededBy(), time.Time{}
}

// takeOver gives a new rollout the control of its refs. If running rollouts control some of them, it takes these
// refs away with start.Supersede, and otherwise refuses the start. It also refuses if too many rollouts would be
// running.
func (e *edit) takeOver(start *catalogv1.StartRollout, actor string) *Refusal {
	if !slices.Contains([]string{"", OthersFinish, OthersRollback}, start.Others) {
		return refuse(ErrInvalid, "others: %s: write %s or %s", quote(start.Others), OthersFinish, OthersRollback)
	}

	superseded, err := e.rolloutsToSupersede(start)
	if err != nil {
		return err
	}

	// The superseded rollouts end at once, and so do not count against the limit, unless start.Others lets them
	// finish or go back.
	ending := len(superseded)
	if start.Others != "" {
		ending = 0
	}
	if err := e.machine.refuseTooMany(ending); err != nil {
		return err
	}

	for _, it := range start.Rollout.Items {
		e.inheritCovers(itemRef(it), start.Rollout.Id)
	}
	for _, id := range superseded {
		e.takeFrom(e.reviseRollout(id), start, actor)
	}
	return nil
}

// rolloutsToSupersede returns the sorted IDs of the running rollouts that control refs of a new rollout. Without
// start.Supersede, it refuses the start if there is one.
func (e *edit) rolloutsToSupersede(start *catalogv1.StartRollout) ([]string, *Refusal) {
	ids := map[string]bool{}
	for _, it := range start.Rollout.Items {
		ref := itemRef(it)
		r := e.machine.activeRolloutAt(ref)
		switch {
		case r == nil:
			// The ref is free.
		case start.Supersede:
			ids[r.Id] = true
		case sameTarget(itemOf(r, ref).GetTarget(), it.Target):
			return nil, refuse(ErrUnderRollout, "%s is under rollout %s, which is %s and brings the same image: wait for its end",
				ref, r.Id, r.Phase)
		default:
			return nil, refuse(ErrUnderRollout, "%s", e.machine.whyHeld(ref, r))
		}
	}
	return slices.Sorted(maps.Keys(ids)), nil
}

// inheritCovers makes the rollout topID cover a ref in the running rollouts that lost it in an earlier takeover.
func (e *edit) inheritCovers(ref Ref, topID string) {
	stored, _ := e.machine.get(ref)
	for _, l := range stored.GetReleases() {
		r := e.readRollout(l.Rollout)
		if !Ended(r) && e.machine.mayBeUncovered(itemOf(r, ref)) {
			e.cover(itemOf(e.mutableRollout(r.Id), ref), topID)
		}
	}
}

// takeFrom takes the refs of a new rollout from a running rollout. Depending on start.Others, the running
// rollout then ends, continues with its other refs, or is rolled back.
func (e *edit) takeFrom(rollout *catalogv1.Rollout, start *catalogv1.StartRollout, actor string) {
	top := start.Rollout
	var lostRefs []string
	for _, it := range rollout.Items {
		if !e.machine.isCovered(it) && itemOf(top, itemRef(it)) != nil {
			e.cover(it, top.Id)
			takeover := &catalogv1.Cover{Kind: catalogv1.Cover_KIND_TAKEOVER, TakenBy: top.Id, TakenAt: e.now()}
			e.rules.setCover(it, takeover)
			lostRefs = append(lostRefs, itemRef(it).String())
		}
	}

	reason := supersededBy(top.Id)
	text := reason
	if !e.machine.allCovered(rollout) {
		text = storedtext.New("superseded-for", "superseded by %s for %s", top.Id, strings.Join(lostRefs, ", "))
	}
	e.addPlainStep(rollout, actor, catalogv1.RolloutStep_KIND_SUPERSEDED, text)

	switch {
	case isRollingBack(rollout):
		// Its layers no longer name any group, so the rollback can end without leaving anything half done.
		e.endRollout(rollout, RolloutRolledBack, reason)
		rollout.SupersededBy = top.Id
	case e.machine.allCovered(rollout) || start.Others == "":
		e.endRollout(rollout, RolloutAborted, reason)
		rollout.SupersededBy = top.Id
	case start.Others == OthersRollback:
		e.rollBackRelease(rollout, reason, actor, reason.Text)
		e.addStopStep(rollout, catalogv1.RolloutStep_KIND_ROLLING_BACK, reason)
	default:
		// OthersFinish: the rollout continues with its other refs. It is not advanced here, because it must
		// wait for the new rollout, which is not stored yet. Its next observation advances it.
		return
	}
	e.advance(rollout, observation{})
}

// rolloutsToWaitFor returns the groups in which r must wait, each with the ID of the rollout that it waits
// for. If another rollout covers a ref of r, that rollout must reach each group before r does. Otherwise the
// group would get the image that is being replaced.
func (e *edit) rolloutsToWaitFor(r *catalogv1.Rollout) map[string]string {
	out := map[string]string{}
	seen := map[string]bool{}
	for _, it := range r.Items {
		top := e.readRollout(it.SupersededBy)
		if top == nil || !e.machine.mayBeUncovered(it) || seen[top.Id] {
			continue
		}

		seen[top.Id] = true
		for g := range Unreached(top) {
			out[g] = top.Id
		}
	}
	return out
}

// Unreached returns the groups to which a rollout may still release. That includes a group that failed before
// its release, because it can be retried. During a rollback it returns all groups, because a person must
// decide what happens next.
func Unreached(r *catalogv1.Rollout) map[string]bool {
	out := map[string]bool{}
	if Ended(r) {
		return out
	}

	for _, g := range r.GetGroups() {
		failedBeforeRelease := g.Phase == GroupFailed && !wasReleasedTo(g)
		if isRollingBack(r) || awaitsRelease(g) || running.IsDeferred(g) || failedBeforeRelease {
			out[g.Group] = true
		}
	}
	return out
}

// LeftOut reports whether a rollout continues without a group, because the group was skipped or failed before
// it got the release.
func LeftOut(g *catalogv1.RolloutGroup) bool {
	isSkippedOrFailed := g.GetPhase() == GroupSkipped || g.GetPhase() == GroupFailed
	return !wasReleasedTo(g) && isSkippedOrFailed
}

// warnLeftOut adds a warning if a group gets the images of covered items, because the covering rollout has
// left the group out.
func (a *advancer) warnLeftOut(g *catalogv1.RolloutGroup) {
	refsByRollout := map[string][]string{}
	for _, it := range a.rollout.Items {
		if !a.machine.isCovered(it) || a.layerOf(a.rollout, it) == nil {
			continue
		}
		// Skip the item if its layer will not name the group.
		if len(a.groupsToName(a.rollout, it, []string{g.Group})) == 0 {
			continue
		}
		if top := a.readRollout(it.SupersededBy); LeftOut(groupOf(top, g.Group)) {
			refsByRollout[top.Id] = append(refsByRollout[top.Id], itemRef(it).String())
		}
	}

	for _, id := range slices.Sorted(maps.Keys(refsByRollout)) {
		refs := strings.Join(refsByRollout[id], ", ")
		a.warn(a.rollout, storedtext.New("left-out-by-other",
			"%s: gets %s of this rollout, since rollout %s left the group out", g.Group, refs, id))
	}
}

// coveredRefs returns the refs that top covers in unsettled rollouts. The key of the result is the ID of the
// covered rollout.
func (e *edit) coveredRefs(top *catalogv1.Rollout) map[string][]string {
	refs := map[string][]string{}
	for _, it := range top.Items {
		ref := itemRef(it)
		for _, l := range e.readRecord(ref).GetReleases() {
			lowerItem := itemOf(e.readRollout(l.Rollout), ref)
			if e.rules.isUnsettled(e, l) && e.machine.mayBeUncovered(lowerItem) && lowerItem.SupersededBy == top.Id {
				refs[l.Rollout] = append(refs[l.Rollout], ref.String())
			}
		}
	}
	return refs
}

// rolloutsBelow yields an advancer with a new version of each rollout in covered, which is a result of coveredRefs.
// With it come the covered refs, as a comma-separated text. It skips the rollouts that are being rolled back.
func (e *edit) rolloutsBelow(covered map[string][]string) iter.Seq2[*advancer, string] {
	return func(yield func(*advancer, string) bool) {
		for _, id := range slices.Sorted(maps.Keys(covered)) {
			if isRollingBack(e.readRollout(id)) {
				continue
			}
			below := &advancer{edit: e, rollout: e.reviseRollout(id)}
			if !yield(below, strings.Join(covered[id], ", ")) {
				return
			}
		}
	}
}

// afterEnd updates the rollouts that are covered by top, which has ended. If top released to no group, they
// regain their refs. If top has just failed or was aborted, the running ones are paused. Otherwise they would
// spread the images that top should have replaced.
func (e *edit) afterEnd(top *catalogv1.Rollout, covered map[string][]string) {
	releasedToNoGroup := releasedNothing(top)
	// The machine still has top as it was before this edit.
	hasJustFailed := top.Phase != RolloutSucceeded && !Ended(e.machine.rollout(top.Id))
	if !releasedToNoGroup && !hasJustFailed {
		return
	}

	for below, refs := range e.rolloutsBelow(covered) {
		if releasedToNoGroup {
			e.uncover(below.rollout)
		}
		if hasJustFailed && !Ended(below.rollout) {
			what := storedtext.New("taker-ended", "rollout %s, which had taken over %s, ended as %s",
				top.Id, refs, storedtext.State(top.Phase))
			reason := storedtext.New("resume-without", "%s: resume to go on without it, or roll back", what)
			if paused := below.pauseForDecision(reason); !paused {
				e.warn(below.rollout, what) // It was paused already.
			}
		}
	}
}

// afterRollback updates the rollouts that were covered by top, whose layers have been removed. The ended ones
// regain their refs at once. The running ones are paused, and regain their refs when a person resumes them or
// rolls them back.
func (e *edit) afterRollback(top *catalogv1.Rollout, covered map[string][]string) {
	for below, refs := range e.rolloutsBelow(covered) {
		reason := storedtext.New("taker-rolled-back", "rollout %s, which had taken over %s, was rolled back: resume to go on with "+
			"all refs, or roll back", top.Id, refs)
		if paused := below.pauseForDecision(reason); paused {
			continue
		}

		// The rollout was paused already, or has ended.
		e.addStep(below.rollout, &catalogv1.RolloutStep{
			Actor:      fanoutActor,
			Kind:       catalogv1.RolloutStep_KIND_BACK,
			ReturnedBy: top.Id,
			What:       storedtext.New("back-from-taker", "back: %s: rollout %s, which had taken it over, was rolled back", refs, top.Id),
		})
		if Ended(below.rollout) {
			e.uncover(below.rollout)
		}
	}

	e.uncoverSettled(top)
}

// uncoverSettled is called when top has been rolled back. It ends the covers that top has on settled rollouts, since
// the groups return to the images of those rollouts. A settled rollout may have no layer left, so all rollouts are
// searched.
func (e *edit) uncoverSettled(top *catalogv1.Rollout) {
	isCoveredByTop := func(it *catalogv1.RolloutItem) bool {
		return e.machine.mayBeUncovered(it) && it.SupersededBy == top.Id
	}
	for r := range e.machine.rollouts.Scan {
		if !r.Settled || r.Phase == RolloutRolledBack {
			continue
		}
		if !slices.ContainsFunc(r.Items, isCoveredByTop) {
			continue // Do not give an unchanged rollout a new version.
		}
		for _, it := range e.reviseRollout(r.Id).Items {
			if isCoveredByTop(it) {
				e.cover(it, noRollout)
			}
		}
	}
}

// pauseForDecision pauses a running rollout until a person decides how it continues. It returns false if the
// rollout is paused already, or has ended.
func (a *advancer) pauseForDecision(reason *storedtext.Text) (paused bool) {
	if Ended(a.rollout) || a.rollout.Phase == RolloutPaused {
		return false
	}
	a.pause(reason)
	a.addStopStep(a.rollout, catalogv1.RolloutStep_KIND_PAUSED, reason)
	return true
}

// uncover updates the items of a rollout whose covering rollout no longer has a layer. The cover of such an
// item passes to the next layer above. If there is none, the rollout controls the ref again.
func (e *edit) uncover(r *catalogv1.Rollout) {
	var regained []string
	for _, it := range r.Items {
		if !e.machine.mayBeUncovered(it) {
			continue
		}
		top := e.readRollout(it.SupersededBy)
		topHasLayer := top != nil && top.Phase != RolloutRolledBack && !releasedNothing(top)
		if topHasLayer {
			continue
		}

		e.cover(it, e.rolloutAbove(r, it))
		if it.SupersededBy == "" {
			regained = append(regained, itemRef(it).String())
		}
	}

	if len(regained) > 0 {
		e.addPlainStep(r, fanoutActor, catalogv1.RolloutStep_KIND_BACK,
			storedtext.New("back-in-rollout", "back: %s: part of this rollout again", strings.Join(regained, ", ")))
	}
}

// releasedNothing reports whether a rollout ended before it released to any group.
func releasedNothing(r *catalogv1.Rollout) bool {
	return Ended(r) && !slices.ContainsFunc(r.Groups, wasReleasedTo)
}

// markReplaced is called when the image of the rollout with the ID by becomes the base of a ref, and so replaces the
// given layers for good. It marks the ref's item as covered and Replaced in each of their rollouts that is not settled.
func (e *edit) markReplaced(ref Ref, layers []*layer, by string) {
	for _, l := range layers {
		if e.rules.isUnsettled(e, l) {
			it := itemOf(e.reviseRollout(l.Rollout), ref)
			e.cover(it, by)
			it.Replaced = true
		}
	}
}
