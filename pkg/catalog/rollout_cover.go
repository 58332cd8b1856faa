package catalog

import (
	"maps"
	"slices"
	"strings"
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// When a rollout puts its layer above that of another one, it covers that rollout's ref. The stack alone decides
// what groups show. The cover decides who controls the ref: a covered ref is not observed, does not block a push,
// and cannot be the only thing that a rollback removes. This file has how covers begin and end.

// Values of StartRollout.others.
const (
	OthersFinish   = "finish"
	OthersRollback = "rollback"
)

// coveredBy returns the ID of the rollout that covers an item, or "" if none does.
func (current) coveredBy(it *catalogv1.RolloutItem) string { return it.GetSupersededBy() }

func (s *state) coveredBy(it *catalogv1.RolloutItem) string { return s.groupRules().coveredBy(it) }

func (s *state) covered(it *catalogv1.RolloutItem) bool { return s.coveredBy(it) != "" }

// replaced reports whether the layer that covered an item has become the base. Such a cover never ends.
func (s *state) replaced(it *catalogv1.RolloutItem) bool { return s.covered(it) && it.Replaced }

// mayReturn reports whether an item is covered, and the cover can still end.
func (s *state) mayReturn(it *catalogv1.RolloutItem) bool { return s.covered(it) && !it.Replaced }

// allCovered reports whether a rollout controls none of its refs.
func (s *state) allCovered(r *catalogv1.Rollout) bool {
	return !slices.ContainsFunc(r.Items, func(it *catalogv1.RolloutItem) bool { return !s.covered(it) })
}

// cover records which rollout covers an item; "" ends the cover. A new cover is a follow-up unless the caller
// sets another reason. A cover that passes to another rollout keeps its reason.
func (e *edit) cover(it *catalogv1.RolloutItem, by string) {
	switch {
	case by == "":
		e.rules.setCover(it, nil)
	case it.SupersededBy == "":
		e.rules.setCover(it, &catalogv1.Cover{Kind: catalogv1.Cover_KIND_FOLLOW_UP})
	}
	it.SupersededBy = by
}

// setCover stores why an item is covered.
func (current) setCover(it *catalogv1.RolloutItem, why *catalogv1.Cover) { it.Cover = why }

// isFollowUp reports whether another rollout changed an item's ref after its rollout had ended.
func (current) isFollowUp(_ *catalogv1.Rollout, it *catalogv1.RolloutItem) bool {
	return it.Cover.GetKind() == catalogv1.Cover_KIND_FOLLOW_UP
}

// TakenOver returns the rollout that took over a ref while r was running, and when it did. If the ref is covered
// for another reason, it returns the rollout that covers it and the zero time.
func TakenOver(r *catalogv1.Rollout, it *catalogv1.RolloutItem) (by string, at time.Time) {
	if c := coverOf(r, it); c.GetKind() == catalogv1.Cover_KIND_TAKEOVER {
		return c.TakenBy, c.TakenAt.AsTime()
	}
	return it.GetSupersededBy(), time.Time{}
}

// takeOver takes the refs of a new rollout from the running rollouts that control them, if the command allows it.
func (e *edit) takeOver(s *catalogv1.StartRollout, actor string) *Refusal {
	if !slices.Contains([]string{"", OthersFinish, OthersRollback}, s.Others) {
		return refuse(ErrInvalid, "others: %s: write %s or %s", quote(s.Others), OthersFinish, OthersRollback)
	}
	holders := map[string]bool{}
	for _, it := range s.Rollout.Items {
		ref := itemRef(it)
		switch r := e.m.activeAt(ref); {
		case r == nil:
		case s.Supersede:
			holders[r.Id] = true
		case sameTarget(itemOf(r, ref).GetTarget(), it.Target):
			return refuse(ErrUnderRollout, "%s is under rollout %s, which is %s and brings the same image: wait for its end",
				ref, r.Id, r.Phase)
		default:
			return refuse(ErrUnderRollout, "%s", e.m.whyHeld(ref, r))
		}
	}
	ending := len(holders)
	if s.Others != "" {
		ending = 0
	}
	if err := e.m.refuseTooMany(ending); err != nil {
		return err
	}
	// A running rollout that lost one of the refs earlier now waits for the new rollout instead.
	for _, it := range s.Rollout.Items {
		held, _ := e.m.get(itemRef(it))
		for _, l := range held.GetReleases() {
			if r := e.readRollout(l.Rollout); !Ended(r) && e.m.mayReturn(itemOf(r, itemRef(it))) {
				e.cover(itemOf(e.rollout(r.Id), itemRef(it)), s.Rollout.Id)
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(holders)) {
		e.takeFrom(e.revise(id), s, actor)
	}
	return nil
}

// takeFrom takes the refs of a new rollout from a running one. That one then ends, continues with its other refs,
// or is rolled back.
func (e *edit) takeFrom(r *catalogv1.Rollout, s *catalogv1.StartRollout, actor string) {
	top := s.Rollout
	var lost []string
	for _, it := range r.Items {
		if !e.m.covered(it) && itemOf(top, itemRef(it)) != nil {
			e.cover(it, top.Id)
			e.rules.setCover(it, &catalogv1.Cover{Kind: catalogv1.Cover_KIND_TAKEOVER, TakenBy: top.Id, TakenAt: e.now()})
			lost = append(lost, itemRef(it).String())
		}
	}
	reason := supersededBy(top.Id)
	text := reason
	if !e.m.allCovered(r) {
		text = storedtext.New("superseded-for", "superseded by %s for %s", top.Id, strings.Join(lost, ", "))
	}
	e.step(r, actor, catalogv1.RolloutStep_KIND_SUPERSEDED, text)
	switch {
	case isBack(r): // its layers name no group any more, so nothing stays halfway
		e.end(r, RolloutRolledBack, reason)
		r.SupersededBy = top.Id
	case e.m.allCovered(r) || s.Others == "":
		e.end(r, RolloutAborted, reason)
		r.SupersededBy = top.Id
	case s.Others == OthersRollback:
		e.rollBackRelease(r, reason, actor, reason.Text)
		e.stepWithReason(r, catalogv1.RolloutStep_KIND_ROLLING_BACK, reason)
	default:
		return // It advances with its next observation. By then the new rollout exists, and it can wait for that.
	}
	e.advance(r, observed{})
}

// behind returns the groups in which a rollout must wait, each with the ID of the rollout that it waits for. A
// rollout that covers a ref goes first, or the group would get the image that is being replaced.
func (e *edit) behind(r *catalogv1.Rollout) map[string]string {
	out := map[string]string{}
	seen := map[string]bool{}
	for _, it := range r.Items {
		if top := e.readRollout(it.SupersededBy); top != nil && e.m.mayReturn(it) && !seen[top.Id] {
			seen[top.Id] = true
			for g := range Unreached(top) {
				out[g] = top.Id
			}
		}
	}
	return out
}

// Unreached returns the groups to which a rollout may still release. That includes a group that failed before its
// release, because it can be retried. During a rollback it returns all groups, because a person decides what follows.
func Unreached(r *catalogv1.Rollout) map[string]bool {
	out := map[string]bool{}
	if Ended(r) {
		return out
	}
	for _, g := range r.GetGroups() {
		if isBack(r) || slices.Contains([]string{GroupPending, GroupStaging, GroupStaged}, g.Phase) ||
			g.Phase == GroupFailed && g.Attempts == 0 {
			out[g.Group] = true
		}
	}
	return out
}

// LeftOut reports whether a rollout continues without a group that was skipped, or that failed before its release.
func LeftOut(g *catalogv1.RolloutGroup) bool {
	return g.GetAttempts() == 0 && (g.GetPhase() == GroupSkipped || g.GetPhase() == GroupFailed)
}

// warnLeftOut adds a step if a group gets covered images because the rollout that covers them left it out.
func (a *walk) warnLeftOut(g *catalogv1.RolloutGroup) {
	left := map[string][]string{}
	for _, it := range a.r.Items {
		if !a.m.covered(it) || a.layerOf(a.r, it) == nil || len(a.groupsToName(a.r, it, []string{g.Group})) == 0 {
			continue
		}
		if top := a.readRollout(it.SupersededBy); LeftOut(groupOf(top, g.Group)) {
			left[top.Id] = append(left[top.Id], itemRef(it).String())
		}
	}
	for _, id := range slices.Sorted(maps.Keys(left)) {
		a.warn(a.r, storedtext.New("left-out-by-other", "%s: gets %s of this rollout, since rollout %s left the group out", g.Group,
			strings.Join(left[id], ", "), id))
	}
}

// coveredRefs returns the refs that a rollout covers, by the ID of the unsettled rollout below it.
func (e *edit) coveredRefs(top *catalogv1.Rollout) map[string][]string {
	refs := map[string][]string{}
	for _, it := range top.Items {
		ref := itemRef(it)
		for _, l := range e.readRecord(ref).GetReleases() {
			own := itemOf(e.readRollout(l.Rollout), ref)
			if e.rules.unsettled(e, l) && e.m.mayReturn(own) && own.SupersededBy == top.Id {
				refs[l.Rollout] = append(refs[l.Rollout], ref.String())
			}
		}
	}
	return refs
}

// eachBelow revises the rollouts in the result of coveredRefs, except those that are being rolled back.
func (e *edit) eachBelow(covered map[string][]string, do func(below *walk, refs string)) {
	for _, id := range slices.Sorted(maps.Keys(covered)) {
		if !isBack(e.readRollout(id)) {
			do(&walk{edit: e, r: e.revise(id)}, strings.Join(covered[id], ", "))
		}
	}
}

// afterEnd updates the rollouts below one that has ended. They get their refs back if it released nothing. If it
// has just failed or was aborted, running ones pause, or they would spread the images that it should have replaced.
func (e *edit) afterEnd(top *catalogv1.Rollout, covered map[string][]string) {
	nothing := releasedNothing(top)
	failed := top.Phase != RolloutSucceeded && !Ended(e.m.rollout(top.Id))
	if !nothing && !failed {
		return
	}
	e.eachBelow(covered, func(below *walk, refs string) {
		if nothing {
			e.uncover(below.r)
		}
		if !failed || Ended(below.r) {
			return
		}
		what := storedtext.New("taker-ended", "rollout %s, which had taken over %s, ended as %s", top.Id, refs, storedtext.State(top.Phase))
		if !below.askPerson(storedtext.New("resume-without", "%s: resume to go on without it, or roll back", what)) {
			e.warn(below.r, what)
		}
	})
}

// afterRollback updates the rollouts below one whose layers were removed. Ended ones get their refs back. Running
// ones pause, and get them back when a person resumes them or rolls them back.
func (e *edit) afterRollback(top *catalogv1.Rollout, covered map[string][]string) {
	e.eachBelow(covered, func(below *walk, refs string) {
		if below.askPerson(storedtext.New("taker-rolled-back", "rollout %s, which had taken over %s, was rolled back: resume to go on with "+
			"all refs, or roll back", top.Id, refs)) {
			return
		}
		e.addStep(below.r, &catalogv1.RolloutStep{
			Actor:      fanout,
			Kind:       catalogv1.RolloutStep_KIND_BACK,
			ReturnedBy: top.Id,
			What:       storedtext.New("back-from-taker", "back: %s: rollout %s, which had taken it over, was rolled back", refs, top.Id),
		})
		if Ended(below.r) {
			e.uncover(below.r)
		}
	})
	// Settled rollouts may have no layer left, so they are searched for. Groups show their images again, too.
	returns := func(it *catalogv1.RolloutItem) bool { return e.m.mayReturn(it) && it.SupersededBy == top.Id }
	e.m.rollouts.Scan(func(r *catalogv1.Rollout) bool {
		if r.Settled && r.Phase != RolloutRolledBack && slices.ContainsFunc(r.Items, returns) {
			for _, it := range e.revise(r.Id).Items {
				if returns(it) {
					e.cover(it, "")
				}
			}
		}
		return true
	})
}

// askPerson pauses a running rollout until a person decides how it continues. It returns false if the rollout is
// paused already, or has ended.
func (a *walk) askPerson(reason *storedtext.Text) bool {
	if Ended(a.r) || a.r.Phase == RolloutPaused {
		return false
	}
	a.pause(reason)
	a.stepWithReason(a.r, catalogv1.RolloutStep_KIND_PAUSED, reason)
	return true
}

// uncover looks at the refs of a rollout whose covering rollout has no layer any more. Each cover passes to the
// next layer above. If there is none, the rollout controls the ref again.
func (e *edit) uncover(r *catalogv1.Rollout) {
	var back []string
	for _, it := range r.Items {
		top := e.readRollout(it.SupersededBy)
		if !e.m.mayReturn(it) || top != nil && top.Phase != RolloutRolledBack && !releasedNothing(top) {
			continue
		}
		e.cover(it, e.rolloutAbove(r, it))
		if it.SupersededBy == "" {
			back = append(back, itemRef(it).String())
		}
	}
	if len(back) > 0 {
		e.step(r, fanout, catalogv1.RolloutStep_KIND_BACK,
			storedtext.New("back-in-rollout", "back: %s: part of this rollout again", strings.Join(back, ", ")))
	}
}

// releasedNothing reports whether a rollout ended before it released to any group.
func releasedNothing(r *catalogv1.Rollout) bool {
	return Ended(r) && !slices.ContainsFunc(r.Groups, func(g *catalogv1.RolloutGroup) bool { return g.Attempts > 0 })
}

// markReplaced records in the unsettled rollouts of some layers that the image of a later rollout becomes the base.
func (e *edit) markReplaced(ref Ref, layers []*layer, by string) {
	for _, l := range layers {
		if e.rules.unsettled(e, l) {
			it := itemOf(e.revise(l.Rollout), ref)
			e.cover(it, by)
			it.Replaced = true
		}
	}
}
