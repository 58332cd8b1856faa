package catalog

import (
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"

	"github.com/fanout-io/fanout/internal/text/storedtext"
)

// level0 has the rules of feature levels 0 to 2, as release 0.1.0 applies them. Like level3, they must never
// change.
//
// A ref has at most one layer that is not settled, so rollouts never cover each other or share images. A
// restored catalog may have fields of later levels, and these rules ignore them.
type level0 struct{ level3 }

// maxItemsAtLevel0 is how many refs move together.
const maxItemsAtLevel0 = 32

// start settles everything below the new rollout, and aborts the rollouts that it supersedes.
func (l level0) start(e *edit, s *catalogv1.StartRollout, actor string) *Refusal {
	given := s.Rollout
	switch n := len(given.Items); {
	case n == 0:
		return refuse(ErrInvalid, "no refs change")
	case n > maxItemsAtLevel0:
		return refuse(ErrInvalid, "%d refs: 1 to %d move together; upgrade all members of headquarters to move up "+
			"to %d", n, maxItemsAtLevel0, maxItems)
	}
	if err := l.supersede(e, s, actor); err != nil {
		return err
	}
	r := e.newRollout(given, actor)
	for i, it := range r.Items {
		e.settleAll(e.record(itemRef(it)))
		if err := e.addLayer(r, i); err != nil {
			return err
		}
	}
	e.step(r, actor, catalogv1.RolloutStep_KIND_STARTED, storedtext.New("step-started", "started"))
	e.advance(r, observed{})
	return nil
}

func (level0) supersede(e *edit, s *catalogv1.StartRollout, actor string) *Refusal {
	holders := map[string]bool{}
	for _, it := range s.Rollout.Items {
		if r := e.m.activeAt(itemRef(it)); r != nil && !s.Supersede {
			return underRollout(itemRef(it), r)
		} else if r != nil {
			holders[r.Id] = true
		}
	}
	if err := e.m.refuseTooMany(len(holders)); err != nil {
		return err
	}
	for _, id := range slices.Sorted(maps.Keys(holders)) {
		r := e.revise(id)
		r.SupersededBy = s.Rollout.Id
		e.step(r, actor, catalogv1.RolloutStep_KIND_SUPERSEDED, supersededBy(r.SupersededBy))
		e.end(r, RolloutAborted, supersededBy(r.SupersededBy))
	}
	return nil
}

// steer knows neither the verb continue nor a rollback past freezes. An abort stops a rollback halfway, and a
// gate that is asked again keeps the name and the reason of its rejection.
func (l level0) steer(a *walk, s *catalogv1.SteerRollout, actor string) *Refusal {
	s = proto.CloneOf(s)
	s.Past = ""
	switch {
	case s.Verb == SteerContinue:
		return unknownVerb(s)
	case s.Verb == SteerAbort && isBack(a.r) && !Ended(a.r):
		a.end(a.r, RolloutAborted, withWords(storedtext.New("aborted-by", "aborted by %s", actor), s.Reason))
		a.noteSteering(s, actor)
		return nil
	case s.Verb == SteerResume && int(a.r.Wave) < len(a.r.Waves):
		for _, g := range a.r.Waves[a.r.Wave].Gates {
			defer func(by, detail string) {
				g.By = by
				g.Detail = detail
			}(g.By, g.Detail)
		}
	}
	return l.level3.steer(a, s, actor)
}

func (level0) whyHeld(ref Ref, r *catalogv1.Rollout) string { return underRollout(ref, r).Message }

// A check passes with any answer of 2xx, and nobody can continue past anything.

func (level0) conditions(*catalogv1.Check) *catalogv1.Check { return nil }
func (level0) ignores(*catalogv1.RolloutWave, string) bool  { return false }

// A wave still counts as running when its window closes, and no group joins a rollout.

func (level0) showWindow(*walk, *catalogv1.RolloutWave, bool) bool        { return false }
func (level0) takeIn(*edit, *catalogv1.Rollout, []*catalogv1.JoinedGroup) {}
func (level0) releaseLate(*walk)                                          {}

// A rollback concerns no other rollout, and only the steps record it.

func (level0) refuseRollback(*walk) *Refusal                          { return nil }
func (level0) setUndone(*catalogv1.Rollout, *catalogv1.Undone)        {}
func (level0) lateReturn(*walk, *catalogv1.RolloutGroup) bool         { return false }
func (level0) gotAt(*catalogv1.RolloutReceipt) *timestamppb.Timestamp { return nil }

func (level0) users(*state, *catalogv1.Rollout, []*catalogv1.Rollout) map[int][]*catalogv1.Rollout {
	return nil
}

// rollBackGroups starts with the last wave, and moves as many groups at once as the wave allows.
func (level0) rollBackGroups(a *walk) bool {
	for wave, plan := range slices.Backward(a.r.Plan.Waves) {
		moved := a.failOverdueRollbacks(uint32(wave), plan)
		under := 0
		for g := range a.groupsOf(uint32(wave)) {
			if g.Phase == GroupRollingBack {
				under++
			}
		}
		for g := range a.groupsOf(uint32(wave)) {
			if a.released[g.Group] && under < int(plan.MaxConcurrent) {
				a.takeBack(g)
				under++
				moved = true
			}
		}
		if moved || under > 0 {
			return moved
		}
	}
	a.endRollback()
	return true
}

// A layer settles as if all others had settled. It becomes the base only if its rollout left out no group.

func (level0) coveredBy(*catalogv1.RolloutItem) string    { return "" }
func (level0) unsettled(*edit, *layer) bool               { return false }
func (level0) canLeaveOut(*catalogv1.Record, *layer) bool { return false }
func (level0) isNewest(*catalogv1.Record, int) bool       { return false }

// reached reads only the first ref, because all layers of a rollout name the same groups.
func (level0) reached(e *edit, r *catalogv1.Rollout) map[string]bool {
	return e.groupsNamedBy(r, r.Items[:min(1, len(r.Items))])
}

// dropEnded drops a rollout as soon as it is not one of the last maxEnded. There is no archive.
func (level0) dropEnded(e *edit, r *catalogv1.Rollout, _ int) { e.drop(r) }
