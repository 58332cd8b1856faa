package causes

import (
	"time"

	catalogv1 "github.com/fanout-io/fanout/proto/fanout/catalog/v1"
	treev1 "github.com/fanout-io/fanout/proto/fanout/tree/v1"

	"github.com/fanout-io/fanout/internal/names/cause"
	"github.com/fanout-io/fanout/internal/rules/recovery"
	"github.com/fanout-io/fanout/internal/text/sentence"
	"github.com/fanout-io/fanout/pkg/catalog"
)

// This file has the explanations for a group that does not serve the newest release of a record because of a
// promotion, a rollout or a freeze.
//
// Here a release is an entry of a record that gives some groups another image for the tag. The last entry is
// the newest. It names the rollout that spreads it, or none if it is only staged.
//
// Any site can call Held, which needs only the record. Only headquarters stores the rollouts, so only it can
// give the more precise explanations, such as NoWave, LeftOut and WaveEnded.

// Staged appends to a reason that the content has already arrived, so that only the tag waits.
func Staged(why *sentence.Sentence) *sentence.Sentence {
	return sentence.New("staged", "%s; its content is there", why)
}

// Held explains why a group does not serve the newest release of a record yet. The record must be as the
// catalog stores it, and must have at least one release.
func Held(record *catalogv1.Record) *treev1.Trouble {
	if recovery.IsUndecided(record) {
		return New(cause.NewerThanBackup, undecidedTag, fixUndecided)
	}

	releases := record.GetReleases()
	id := releases[len(releases)-1].GetRollout()
	isOnlyStaged := id == ""
	if isOnlyStaged {
		return New(cause.HeldForPromotion,
			Staged(sentence.New("held-or-rolled-back", "it has not been promoted yet, or it was rolled back")),
			sentence.New("fix-ask-headquarters", "run fanoutctl why at an agent of headquarters, which knows more"))
	}
	return New(cause.HeldByWave, Staged(sentence.New("held-by-wave", "it waits for a wave of rollout %s", id)), fixShowRollout(id))
}

// fixShowRollout returns the advice to look up what a rollout waits for.
func fixShowRollout(id string) *sentence.Sentence {
	return sentence.New("fix-show-rollout", "run fanoutctl rollout show %s to see what the rollout waits for", id)
}

// Promote returns the advice to run "fanoutctl promote". refs are the arguments of the command, and may be
// followed by flags.
func Promote(refs string) *sentence.Sentence {
	return sentence.New("fix-promote", "run fanoutctl promote %s", refs)
}

// PromoteAFix returns the advice for an image that should not be released again.
func PromoteAFix() *sentence.Sentence {
	return sentence.New("fix-promote-a-fix", "push a fixed image and promote that")
}

// Advice describes how a person can bring the newest release of a record to the groups that did not get it.
type Advice struct {
	Fix *sentence.Sentence
	// Promotes means that Fix advises to promote the same image again.
	Promotes bool
}

// missedRollout returns the explanation for a group that a rollout will not reach.
func missedRollout(why *sentence.Sentence, advice Advice) *treev1.Trouble {
	t := New(cause.HeldByWave, Staged(why), advice.Fix)
	t.Promotes = advice.Promotes
	return t
}

// NoWave explains that the plan of a rollout has no wave for a group. advice describes how the release can
// still reach the group. Only headquarters uses this explanation.
func NoWave(r *catalogv1.Rollout, advice Advice) *treev1.Trouble {
	advice.Fix = sentence.New("fix-no-wave", "add the group to a wave of the plan, then %s", advice.Fix)
	return missedRollout(sentence.New("no-wave", "its group is in no wave of rollout %s", r.GetId()), advice)
}

// LeftOut explains that a group was skipped or has failed, and that the rollout has continued without it. If
// the rollout has not passed the group's wave, the fix is to retry the group. Otherwise getAdvice provides the
// fix. Only headquarters uses this explanation.
func LeftOut(r *catalogv1.Rollout, g *catalogv1.RolloutGroup, getAdvice func() Advice) *treev1.Trouble {
	why := sentence.New("left-out", "rollout %s left out its group", r.GetId())
	if g.GetReason() != "" {
		why = sentence.Colon(why, sentence.Quote(g.GetReason()))
	}

	hasPassedWave := catalog.Ended(r) || r.GetWave() > g.GetWave()
	if !hasPassedWave {
		return New(cause.HeldByWave, Staged(why),
			sentence.New("fix-retry", "run fanoutctl rollout retry %s %s", r.GetId(), g.GetGroup()))
	}
	return missedRollout(why, getAdvice())
}

// Behind explains that the rollout r waits for the rollout successor, which has taken over a part of r and
// runs first. Only headquarters uses this explanation.
func Behind(r, successor *catalogv1.Rollout) *treev1.Trouble {
	why := sentence.New("behind-rollout", "it waits for rollout %s, which took over a part of rollout %s, and is %s",
		successor.GetId(), r.GetId(), sentence.State(successor.GetPhase()))
	return New(cause.HeldByWave, Staged(why), fixShowRollout(successor.GetId()))
}

// WaveEnded explains that the rollout with the given ID ended before it reached a group's wave. r is that
// rollout, or nil if it is no longer stored completely. getAdvice provides the fix, unless a gate refused the
// images. Only headquarters uses this explanation.
func WaveEnded(id string, r *catalogv1.Rollout, getAdvice func() Advice) *treev1.Trouble {
	if r == nil {
		return missedRollout(sentence.New("rollout-ended", "rollout %s ended before it got there", id), getAdvice())
	}

	var t *treev1.Trouble
	wasRefusedByGate := catalog.RefusedBy(r) != nil
	if wasRefusedByGate {
		t = Undone(r)
	} else {
		t = missedRollout(sentence.New("rollout-ended-as", "rollout %s, which is %s, ended before it got there",
			r.GetId(), sentence.State(r.GetPhase())), getAdvice())
	}

	// A rollout can be rolled back until it is settled, which makes its result final. So offer the rollback in the
	// fix (the field Mend), too.
	if !r.GetSettled() {
		t.Mend, t.MendSentence = sentence.Fields(
			sentence.New("fix-or-roll-back", "%s, or run fanoutctl rollout rollback %s", Fix(t), r.GetId()))
	}
	return t
}

// Undone explains that a group does not get the image of a rollout, because the rollout was rolled back or a
// gate refused it. Only headquarters uses this explanation.
func Undone(r *catalogv1.Rollout) *treev1.Trouble {
	return New(cause.RolledBack, sentence.New("rolled-back", "its newest image was %s", describeUndoing(r)), PromoteAFix())
}

// describeUndoing returns a phrase that states how a rollout was undone: by a rollback, or else by a gate.
func describeUndoing(r *catalogv1.Rollout) *sentence.Sentence {
	rollback := catalog.UndoneOf(r)
	refusingWave := catalog.RefusedBy(r)
	if rollback == nil && refusingWave != nil {
		return sentence.Detailed(sentence.New("refused-by-gate", "refused by a gate of wave %s", refusingWave.GetName()),
			sentence.Stored(refusingWave.GetReason(), refusingWave.GetWhy()))
	}
	return describeRollback(r)
}

// describeRollback returns a phrase that states who rolled a rollout back, when and why.
func describeRollback(r *catalogv1.Rollout) *sentence.Sentence {
	u := catalog.UndoneOf(r)
	s := sentence.New("rolled-back-by", "rolled back by %s", u.GetBy())
	if u.GetAt() != nil {
		s = sentence.New("rolled-back-at", "rolled back by %s at %s", u.GetBy(), formatTime(u.GetAt().AsTime()))
	}

	// A rollback stores only English text. If it was automatic, the rollout's Why is the structured form of that text.
	return sentence.Detailed(s, sentence.Stored(u.GetReason(), r.GetWhy()))
}

func formatTime(t time.Time) string { return t.UTC().Format(time.RFC3339) }

// HeldFor refines the explanation t with facts that only headquarters has. It changes t only if the ref waits
// for a promotion, or if t advises one.
//
// rolledBack is an earlier rollout of the same image that was rolled back or refused by a gate, or nil. If there
// is such a rollout, the result no longer advises to promote the image.
func HeldFor(t *treev1.Trouble, ref catalog.Ref, rolledBack *catalogv1.Rollout) *treev1.Trouble {
	awaitsPromotion := Exact(t) == cause.HeldForPromotion
	advisesPromotion := awaitsPromotion || t.GetPromotes()
	switch {
	case rolledBack != nil && advisesPromotion:
		return Undone(rolledBack)
	case awaitsPromotion:
		// Held could not rule out a rollback, but headquarters can. So advise the promotion.
		return New(cause.HeldForPromotion, Staged(sentence.New("held-for-promotion", "it has not been promoted yet")),
			Promote(ref.String()))
	}
	return t
}

// UnderRollout explains that a change in a registry of headquarters is not published, because a rollout is
// changing the same ref. what describes the change, such as "pushed here".
func UnderRollout(what *sentence.Sentence) *treev1.Trouble {
	return New(cause.UnderRollout, sentence.New("under-rollout", "it was %s while a rollout changes it", what),
		sentence.New("fix-under-rollout", "wait for the end of the rollout"))
}

// MovesTogether explains that a tag waits for the other refs of its rollout, because they all move together.
func MovesTogether() *treev1.Trouble {
	return New(cause.MovesTogether,
		sentence.New("moves-together", "its tag changes together with other refs of the rollout, which are not ready there"),
		sentence.New("fix-moves-together", "run fanoutctl why for the other refs of the rollout"))
}

// Frozen explains that the freeze f keeps a tag unchanged until the given time.
func Frozen(f *catalogv1.Freeze, until time.Time) *treev1.Trouble {
	return New(cause.Frozen, sentence.New("frozen", "its tag is frozen %s", DescribeFreeze(f, until)),
		sentence.New("fix-frozen", "to end the freeze sooner, run fanoutctl thaw %s at an agent of %s or above it",
			f.GetGroup(), f.GetGroup()))
}

// FrozenAfterRollback extends the explanation t of a frozen tag whose image was rolled back, with the command
// that takes the image back despite the freeze. rolledBack is the rollout of that image, and may be nil.
//
// It returns t unchanged if t has another cause, if there was no rollback, or if the rollback already includes
// frozen groups. Only headquarters uses this function.
func FrozenAfterRollback(t *treev1.Trouble, rolledBack *catalogv1.Rollout) *treev1.Trouble {
	rollback := catalog.UndoneOf(rolledBack)
	if t.GetCause() != cause.Frozen || rollback == nil {
		return t
	}
	includesFrozenGroups := rollback.GetFrozen() != nil
	if includesFrozenGroups {
		return t
	}

	return New(cause.Frozen,
		sentence.New("frozen-back", "%s; the site keeps an image that was %s", Summary(t), describeRollback(rolledBack)),
		sentence.New("fix-frozen-back", "to take it back there, too, run fanoutctl rollout rollback %s --frozen", rolledBack.GetId()))
}

// DescribeFrozen describes the freeze of a group, including the rollbacks that are exempt from it.
func DescribeFrozen(f *catalogv1.Freeze) string {
	text := "frozen " + DescribeFreeze(f, f.GetUntil().AsTime()).GetText()

	for i, exception := range f.GetExceptions() {
		if i == 0 {
			text += ", except for images that were rolled back: "
		} else {
			text += ", "
		}
		text += "rollout " + exception.GetRollout() + " by " + exception.GetBy()
		if exception.GetReason() != "" {
			text += " (" + exception.GetReason() + ")"
		}
	}
	return text
}

// DescribeFreeze returns a phrase that states which group is frozen, by whom, until when and why.
func DescribeFreeze(f *catalogv1.Freeze, until time.Time) *sentence.Sentence {
	s := sentence.New("freeze", "in %s until %s", f.GetGroup(), formatTime(until))
	if f.GetBy() != "" {
		s = sentence.New("freeze-by", "in %s by %s until %s", f.GetGroup(), f.GetBy(), formatTime(until))
	}
	return sentence.Detailed(s, sentence.Value(f.GetReason()))
}
